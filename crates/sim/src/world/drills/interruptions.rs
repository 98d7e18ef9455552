//! A Redis command that takes several operations gives no wrong reply if it is interrupted between them.

use std::future::ready;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{ClientResult, Operation, RequestError};
use stator_db::Db;
use stator_redis::{Client, CommandResult, Failure, Reply};

use super::failing_node::{FailingNode, Hook, refuse_index};
use super::{Drill, SimulatedNode, key, run_drill};
use crate::redis::{PlainHost, execute, split_args};

fn command(drill: &mut Drill, line: &str, hook: Option<Hook>) -> CommandResult {
    let arguments = split_args(line);
    drill.call_node(0, async move |node| {
        let node = FailingNode::new(node, usize::MAX, hook);
        let db = Db::new(&node, Duration::from_secs(10), 1 << 20);
        execute(Client { db: &db, host: &PlainHost::default(), database: 0 }, &arguments).await
    })
}

async fn delete_key(node: &SimulatedNode) {
    node.db().remove(key("redis.0", "key")).await.expect("deleted");
}

#[test]
fn paged_reads_notice_a_delete() {
    fn delete_after_first_page<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let is_later_page = matches!(operation, Operation::List(list) if list.after.is_some());
        let response = refuse_index(operation);
        Box::pin(async move {
            if is_later_page {
                delete_key(node).await;
            }
            response
        })
    }
    let members: Vec<_> = (0..1_100).map(|number| format!("{number} m{number}")).collect();
    run_drill(1, 1, |drill| {
        for line in ["ZCARD key", "ZCOUNT key 5 +inf"] {
            command(drill, &format!("ZADD key {}", members.join(" ")), None).expect("added");
            let reply = command(drill, line, Some(delete_after_first_page));
            assert_eq!(reply.expect("counted"), Reply::Integer(0), "{line}");
        }
    });
}

/// The next member would inherit the expiry.
#[test]
fn last_removal_is_indeterminate_if_emptiness_is_unknown() {
    fn refuse_listings<'a>(
        _: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let error = RequestError::NotEnoughReplicas { needed: 1, reachable: 0 };
        Box::pin(ready(matches!(operation, Operation::List(_)).then_some(Err(error))))
    }
    run_drill(3, 1, |drill| {
        for line in ["SADD key a", "EXPIRE key 600"] {
            command(drill, line, None).expect("written");
        }
        let reply = command(drill, "SREM key a", Some(refuse_listings));
        assert!(matches!(reply, Err(Failure::Indeterminate(_))), "{reply:?}");
    });
}

#[test]
fn rename_succeeds_if_source_is_deleted_after_the_copy() {
    fn overtake_removal<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        if !matches!(operation, Operation::Put(put) if put.key == key("redis.0", "key")) {
            return Box::pin(ready(None));
        }
        Box::pin(async move {
            delete_key(node).await;
            Some(Err(RequestError::LaterRound(CollectRound(1))))
        })
    }
    run_drill(3, 1, |drill| {
        command(drill, "INCRBY key 7", None).expect("written");
        let reply = command(drill, "RENAME key new", Some(overtake_removal));
        assert_eq!(reply.expect("renamed"), Reply::OK);
        assert_eq!(drill.get(1, &key("redis.0", "new")).as_deref(), Ok("7"));
    });
}
