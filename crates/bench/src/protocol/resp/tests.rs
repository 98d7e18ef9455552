use std::time::Instant;

use bytes::Bytes;

use super::*;

fn protocol(wait: Option<u32>) -> RespProtocol {
    let keyspace = Keyspace { bucket: "b".into(), prefix: "k".into() };
    let wait = wait.and_then(NonZeroU32::new);
    let targets = RespTargets {
        addresses: Vec::new(),
        dbnum: 0,
        wait,
        wait_aof: false,
        tls: None,
        credentials: None,
    };
    RespProtocol::new("127.0.0.1:1".to_owned(), &targets, keyspace)
}

fn batch(tasks: Vec<Task>) -> Vec<Operation> {
    let now = Instant::now();
    (0..).zip(tasks).map(|(key, task)| Operation::new(key, task, now)).collect()
}

/// Feeds `replies` in two chunks, split at every possible offset, and returns each operation's result.
fn feed_replies(
    protocol: &mut RespProtocol,
    tasks: Vec<Task>,
    replies: &str,
) -> Vec<Result<(), String>> {
    let mut batch = batch(tasks);
    protocol.encode_first_phase(&batch);
    for split in 0..replies.len() {
        for operation in &mut batch {
            operation.completion = None;
        }
        let mut received = BytesMut::from(&replies.as_bytes()[..split]);
        let first = take_replies(&mut received, &protocol.expected, &mut batch).expect("RESP");
        received.extend_from_slice(&replies.as_bytes()[split..]);
        let rest = take_replies(&mut received, &protocol.expected[first..], &mut batch);
        assert_eq!(first + rest.expect("RESP"), protocol.expected.len());
        assert!(received.is_empty());
    }
    let outcome = |operation: Operation| operation.completion.expect("it was answered").1;
    batch.into_iter().map(|operation| outcome(operation).map_err(String::from)).collect()
}

#[test]
fn encodes_commands_as_resp() {
    let mut protocol = protocol(Some(2));
    let value = Bytes::from_static(b"v");
    protocol.encode_first_phase(&batch(vec![
        Task::Put(value.clone()),
        Task::Get,
        Task::Probe,
        Task::Modify(value),
    ]));
    let text = String::from_utf8(protocol.write_buf).expect("text").replace("\r\n", " ");
    assert_eq!(
        text,
        "*3 $3 SET $9 k00000000 $1 v *2 $3 GET $9 k00000001 *2 $6 EXISTS $9 k00000002 \
         *2 $3 GET $9 k00000003 *3 $4 WAIT $1 2 $4 2000 "
    );
}

#[test]
fn matches_replies_to_operations_at_any_split() {
    let tasks = vec![Task::Put(Bytes::new()), Task::Get, Task::Get, Task::Probe, Task::Get];
    let replies = "+OK\r\n$-1\r\n$4\r\na\r\nb\r\n:1\r\n-REFUSED too few\r\n";
    let not_found = Err("get: not found".to_owned());
    let refused = Err("REFUSED too few".to_owned());
    assert_eq!(
        feed_replies(&mut protocol(None), tasks, replies),
        [Ok(()), not_found, Ok(()), Ok(()), refused]
    );
}

#[test]
fn set_with_wait_requires_enough_replicas() {
    let put = || Task::Put(Bytes::new());
    let outcomes =
        |replies| feed_replies(&mut protocol(Some(2)), vec![put(), put(), put()], replies);
    let (too_few, oom) = (Err("only 1 replicas have it".to_owned()), Err("OOM".to_owned()));
    assert_eq!(outcomes("+OK\r\n-OOM\r\n+OK\r\n:2\r\n"), [Ok(()), oom.clone(), Ok(())]);
    assert_eq!(outcomes("+OK\r\n+OK\r\n-OOM\r\n:1\r\n"), [too_few.clone(), too_few, oom]);
}

#[test]
fn set_with_waitaof_requires_syncs() {
    for (counts, expected) in [
        (":1\r\n:1", Ok(())),
        (":1\r\n:0", Err("only 0 replicas have it")),
        (":0\r\n:1", Err("the primary has not synced it")),
    ] {
        let mut protocol = RespProtocol { wait_aof: true, ..protocol(Some(1)) };
        let replies = format!("+OK\r\n*2\r\n{counts}\r\n");
        let outcomes = feed_replies(&mut protocol, vec![Task::Put(Bytes::new())], &replies);
        assert_eq!(outcomes, [expected.map_err(String::from)]);
        assert!(protocol.write_buf.ends_with(b"WAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$4\r\n2000\r\n"));
    }
}

#[test]
fn modify_writes_only_after_successful_read() {
    let mut protocol = protocol(None);
    let mut batch = batch(vec![Task::Modify(Bytes::new()), Task::Modify(Bytes::new()), Task::Get]);
    batch[0].complete(Ok(()));
    batch[1].complete(Err("get: not found".into()));
    batch[2].complete(Ok(()));
    protocol.encode_second_phase(&batch);
    assert_eq!(protocol.expected, [ExpectedReply { index: 0, reply: ReplyKind::Ok }]);
}
