use std::collections::BTreeMap;

use bytes::Bytes;
use stator_client::Context;

use super::*;
use crate::{ErrorKind, NOT_FOUND};

/// Counts the puts of each key, and refuses any that would create a sibling.
#[derive(Clone, Default)]
struct CountingServer(Arc<Mutex<BTreeMap<u32, u64>>>);

impl CausalProtocol for CountingServer {
    async fn read(&mut self, key: u32, _: bool) -> Result<Option<Context>, ErrorKind> {
        tokio::task::yield_now().await;
        Ok(Some(Context(self.0.lock().get(&key).ok_or(NOT_FOUND)?.to_string())))
    }

    async fn put(
        &mut self,
        key: u32,
        _: &Bytes,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        if self.read(key, true).await.unwrap_or_default().as_ref() != context {
            return Err("stale context".into());
        }
        *self.0.lock().entry(key).or_default() += 1;
        self.read(key, true).await
    }
}

#[tokio::test]
async fn overwrites_only_writable_keys_and_counts_each_put_once() {
    let plan = BackgroundPlan {
        mix: "put".parse().expect("a mix"),
        conns: NonZeroUsize::new(3).expect("not zero"),
        keys: NonZeroU32::new(20).expect("not zero"),
        writable_keys: 4,
        value_size: ValueSize::fixed(1),
        rate: None,
    };
    let server = CountingServer::default();
    plan.fill(&server).await.expect("all keys are stored");
    let load = plan.start(server.clone()).await.expect("a valid plan");
    let mut total = Tally::default();
    while total.operations() + total.failures() < 200 && !load.thread.is_finished() {
        total.merge(&load.take_tally());
    }
    total.merge(&load.stop().await.expect("no worker panics"));
    assert_eq!(total.errors, BTreeMap::new());
    let puts: Vec<u64> = server.0.lock().values().copied().collect();
    assert!(puts[..4].iter().all(|&count| count > 1), "{puts:?}");
    assert_eq!(puts[4..], [1; 16]);
    assert_eq!(puts.iter().sum::<u64>(), 20 + total.operations());
}
