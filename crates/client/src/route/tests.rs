use serde_json::json;

use super::*;
use crate::transport::tests::serve_once;

/// A task on the blocking pool stops the paused clock, so no timeout passes on a slow machine.
#[tokio::test(start_paused = true)]
async fn address_of_another_cluster_is_no_candidate() {
    let (_sender, receiver) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || receiver.recv());
    for (id, is_candidate) in [("a", true), ("b", false)] {
        let (seed, _idle) = serve_once(b"").await;
        let (node, _server) = serve_once(
            b"HTTP/1.1 200 OK\r\n\r\n{\"members\":[{\"name\":\"n\",\"id\":\"a\",\"state\":\"up\"}]}",
        )
        .await;
        let url = node.endpoint().to_string();
        let http = url.trim_start_matches("http://");
        let member = json!({"name": "n", "id": id, "state": "up", "http": http});
        let members = vec![serde_json::from_value(member).expect("a member")];
        let route = Route::new(std::slice::from_ref(&seed), Balancing::Pinned);
        route.set_members(&seed, &members, None);
        Arc::clone(&route).remove_strangers(seed, members, None).await;
        assert_eq!(route.current().1, is_candidate, "{id}");
    }
}
