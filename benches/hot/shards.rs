//! Complete requests on three production shards (N=3, R=2, W=2, 1 KiB), including every replica's steps and
//! all message encoding. There are no sockets or encryption, and the disks are in memory.

use std::cell::RefCell;

use divan::Bencher;
use stator_core::object::ObjectKey;
use stator_core::object::context::SealedContext;

use crate::cluster::{Cluster, LWW_BUCKET, Observer, SIBLINGS_BUCKET, value};

const COORDINATOR: u64 = 1;
const OBJECTS: usize = 1000;

/// An observer that does nothing.
struct NoopObserver;

impl Observer for NoopObserver {}

/// A cluster with preloaded objects, which are accessed round-robin.
struct Fixture {
    cluster: Cluster<NoopObserver>,
    objects: Vec<(ObjectKey, SealedContext)>,
    next: usize,
}

impl Fixture {
    fn new(bucket: &[u8]) -> RefCell<Self> {
        let mut cluster = Cluster::new(3, NoopObserver);
        let preload = |number| {
            let key = cluster.key(bucket, number, COORDINATOR, true);
            let context = cluster.put(COORDINATOR, &key, value(number), None).context;
            (key, context)
        };
        let objects = (0..OBJECTS).map(preload).collect();
        RefCell::new(Self { cluster, objects, next: 0 })
    }

    fn next(&mut self) -> usize {
        self.next = (self.next + 1) % self.objects.len();
        self.next
    }

    fn put_with_context(&mut self) {
        let index = self.next();
        let (key, context) = &mut self.objects[index];
        let response = self.cluster.put(COORDINATOR, key, value(index), Some(context.clone()));
        *context = response.context;
    }

    fn put_blind(&mut self) {
        let index = self.next();
        self.cluster.put(COORDINATOR, &self.objects[index].0, value(index), None);
    }

    fn get(&mut self) {
        let index = self.next();
        self.cluster.get(COORDINATOR, &self.objects[index].0, true);
    }
}

#[divan::bench]
fn put(bencher: Bencher<'_, '_>) {
    let fixture = Fixture::new(SIBLINGS_BUCKET);
    bencher.bench_local(|| fixture.borrow_mut().put_with_context());
}

#[divan::bench]
fn put_lww(bencher: Bencher<'_, '_>) {
    let fixture = Fixture::new(LWW_BUCKET);
    bencher.bench_local(|| fixture.borrow_mut().put_blind());
}

#[divan::bench]
fn get(bencher: Bencher<'_, '_>) {
    let fixture = Fixture::new(SIBLINGS_BUCKET);
    bencher.bench_local(|| fixture.borrow_mut().get());
}
