//! Pipelines and transactions whose clients may have gone on at another node (rule 2).

use std::time::Duration;

use stator_db::Expiry;
use stator_db::input::Connection;
use stator_redis::{Failure, Reply, database};

use super::{Drill, key, run_drill};
use crate::network::Direction;
use crate::world::connections::Pipeline;

/// Each command of a slow pipeline waits this long for its node.
const SLOW: Duration = Duration::from_millis(700);
const STRONG: u8 = database::FIRST_STRONG;

pub(super) fn pipeline(database: u8, lines: &[&str]) -> Pipeline {
    let lines = lines.iter().map(|&line| line.to_owned()).collect();
    Pipeline { database, lines, ..Pipeline::default() }
}

/// A transaction whose `lines` start five seconds after its arrival.
fn late_transaction(database: u8, lines: &[&str]) -> Pipeline {
    let lines = [&["GET other"; 7], lines].concat();
    Pipeline { is_transaction: true, delay: SLOW, ..pipeline(database, &lines) }
}

fn text(result: Result<Reply, Failure>) -> String {
    match result {
        Ok(Reply::Bulk(value)) => String::from_utf8_lossy(&value).into_owned(),
        Ok(Reply::Simple(text)) => text.to_owned(),
        Ok(Reply::Integer(number)) => number.to_string(),
        Ok(Reply::Score(score)) => score.to_string(),
        Ok(Reply::Null) => "nil".to_owned(),
        Err(Failure::Refused(_)) => "refused".to_owned(),
        Err(Failure::Indeterminate(_)) => "indeterminate".to_owned(),
        other => panic!("{other:?}"),
    }
}

impl Drill {
    /// Sends a pipeline, and waits only for that one.
    pub(super) fn run_pipeline(&mut self, node: usize, pipeline: Pipeline) -> Vec<String> {
        let count = pipeline.lines.len();
        let progress = self.world.send_pipeline(node, pipeline);
        self.wait_until(|_| progress.results.borrow().len() == count);
        progress.results.take().into_iter().map(text).collect()
    }

    /// Runs `old` in a late transaction at node 0, and `later` at node 1 before that. Returns the replies to `old`.
    fn overtake(&mut self, database: u8, old: &[&str], later: &[&str]) -> Vec<String> {
        let progress = self.world.send_pipeline(0, late_transaction(database, old));
        self.wait(3);
        self.run_pipeline(1, pipeline(database, later));
        self.world.finish_tasks();
        let results = progress.results.take();
        let skipped = results.len() - old.len();
        results.into_iter().skip(skipped).map(text).collect()
    }
}

#[test]
fn writes_behind_a_timeout_are_refused() {
    for first in ["SET a old", "GET a"] {
        run_drill(3, 1, |drill| {
            drill.split(&[0], 12);
            let lines = [first, "SET b old", "MSET a old b old", "SET b old", "SET a old"];
            let progress = drill.world.send_pipeline(0, pipeline(0, &lines));
            drill.wait(3);
            drill.run_pipeline(1, pipeline(0, &["MSET a new b new"]));
            drill.wait(90);
            let replies: Vec<_> = progress.results.take().into_iter().map(text).collect();
            assert_eq!(replies[1..], ["refused"; 4]);
            assert_eq!(drill.run_pipeline(0, pipeline(0, &["GET a", "GET b"])), ["new"; 2]);
        });
    }
}

/// The freeze is shorter than the node's timeout, but the client's may be shorter still.
#[test]
fn writes_of_a_closed_connection_are_refused_after_any_freeze() {
    run_drill(3, 1, |drill| {
        for (is_closed, reply, value) in [(true, "refused", "new"), (false, "OK", "old")] {
            drill.world.pause_for(0, Duration::from_millis(1200));
            let old = Pipeline { is_closed, ..pipeline(0, &["SET a old"]) };
            let progress = drill.world.send_pipeline(0, old);
            drill.run_pipeline(1, pipeline(0, &["SET a new"]));
            drill.wait(10);
            assert_eq!(progress.results.take().into_iter().map(text).collect::<Vec<_>>(), [reply]);
            assert_eq!(drill.run_pipeline(2, pipeline(0, &["GET a"])), [value]);
        }
    });
}

/// The client's node isn't a replica. Its write waits in the socket of the primary that is to mint it, or behind its own
/// read.
#[test]
fn write_is_refused_after_a_freeze_of_its_replicas_if_its_client_has_closed() {
    for (database, old, new, read, value) in [
        (0, "SET a old", "SET a new", "GET a", "new"),
        (0, "DEL a", "SET a new", "GET a", "new"),
        (0, "HSET a f old", "HSET a f new", "HGET a f", "new"),
        (0, "SREM a m", "SADD a m", "SISMEMBER a m", "1"),
        (STRONG, "SET a old", "SET a new", "GET a", "new"),
        (STRONG, "HSET a f old", "HSET a f new", "HGET a f", "new"),
    ] {
        run_drill(5, 1, |drill| {
            let nodes = drill.nodes_for(&key("redis.0", "a"));
            drill.run_pipeline(nodes[0], pipeline(database, &[new]));
            for is_closed in [true, false] {
                for &primary in &nodes[..3] {
                    drill.world.pause_for(primary, Duration::from_millis(200));
                }
                let first = Pipeline { is_closed, ..pipeline(database, &[old]) };
                let progress = drill.world.send_pipeline(nodes[4], first);
                drill.advance(Duration::from_millis(120));
                let later = drill.run_pipeline(nodes[3], pipeline(database, &[new]));
                drill.wait(30);
                let reply = text(progress.results.take().remove(0));
                let is_success = |reply: &str| ["OK", "0", "1"].contains(&reply);
                assert!(is_success(&later[0]), "{new}: {later:?}");
                if is_closed {
                    assert_eq!(reply, "refused", "{old}");
                    assert_eq!(drill.run_pipeline(nodes[0], pipeline(database, &[read])), [value]);
                } else {
                    assert!(is_success(&reply), "{old}: {reply}");
                }
            }
        });
    }
}

/// The coordinator reads first, and would delete whatever the client has written by then.
#[test]
fn delete_without_a_context_stops_after_a_slow_read_if_its_client_has_closed() {
    run_drill(3, 1, |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        for (is_closed, rest) in [(true, "apple"), (false, "")] {
            for replica in [1, 2] {
                drill.world.pause_for(replica, Duration::from_millis(200));
            }
            let doomed = cart.clone();
            let result = drill.call_node(0, async move |node| {
                if is_closed {
                    node.age().on_close(false);
                }
                node.for_request().db().delete(doomed, None).await
            });
            assert_eq!(result.is_err(), is_closed);
            assert_eq!(drill.get(0, &cart).as_deref(), Ok(rest));
        }
    });
}

/// The newer write has a lower stamp than this node's clock has shown before.
#[test]
fn late_write_is_refused_after_the_clock_was_set_back() {
    run_drill(3, 1, |drill| {
        drill.world.nodes[0].clock_skew_ms = 20_000;
        drill.advance(Duration::from_millis(1500));
        drill.world.nodes[0].clock_skew_ms = 0;
        drill.wait(3);
        assert_eq!(drill.overtake(STRONG, &["SET a old"], &["SET a new"]), ["refused"]);
        assert_eq!(drill.run_pipeline(2, pipeline(STRONG, &["GET a"])), ["new"]);
        drill.wait(60);
        assert_eq!(drill.overtake(STRONG, &["SET b old"], &[]), ["OK"]);
    });
}

#[test]
fn late_puts_and_deletes_yield_to_newer_values() {
    run_drill(3, 1, |drill| {
        drill.run_pipeline(0, pipeline(0, &["MSET b first c first e first"]));
        let old = ["SET a old", "DEL b", "SET c old", "SET a older", "SET d old", "DEL e"];
        let replies = drill.overtake(0, &old, &["SET a new", "SET b new", "DEL c"]);
        assert_eq!(replies, ["OK", "1", "OK", "OK", "OK", "1"]);
        let reads = pipeline(0, &["GET a", "GET b", "GET c", "GET d", "GET e"]);
        assert_eq!(drill.run_pipeline(2, reads), ["new", "new", "nil", "old", "nil"]);
    });
}

#[test]
fn late_members_yield_to_newer_ones() {
    run_drill(3, 1, |drill| {
        drill.run_pipeline(0, pipeline(0, &["HSET h f first g first", "ZADD z 1 m 1 n"]));
        let old = ["HSET h f old e old", "ZADD z 2 m", "ZADD z 2 n"];
        let later = ["HSET h f new", "ZADD z 3 m", "ZINCRBY z 5 n"];
        assert_eq!(drill.overtake(0, &old, &later), ["1", "0", "refused"]);
        let reads =
            pipeline(0, &["HGET h f", "HGET h g", "HGET h e", "ZCOUNT z 3 3", "ZCOUNT z 6 6"]);
        assert_eq!(drill.run_pipeline(2, reads), ["new", "first", "old", "1", "1"]);
    });
}

/// The second transaction is so slow that a round collects the removed rows first.
#[test]
fn late_members_yield_to_newer_removals() {
    let writes = ["SADD s a b", "HSET h a old b old", "ZADD z 1 a", "ZADD z 1 b", "SREM s c d"];
    let repeats = ["SADD s a", "HSET h a new", "ZADD z 2 a"];
    let later = [repeats, ["SREM s a c", "HDEL h a", "ZREMRANGEBYSCORE z 2 2"]];
    let reads = ["SCARD s", "SISMEMBER s b", "HLEN h", "HGET h b", "ZCARD z", "ZRANK z b"];
    run_drill(3, 1, |drill| {
        for (database, padding) in [(0, 0), (1, 150)] {
            let dropped = drill.world.history.collections.dropped;
            let old = [&vec!["GET other"; padding][..], &writes].concat();
            drill.run_pipeline(0, pipeline(database, &["SADD s c d"]));
            let replies = drill.overtake(database, &old, later.as_flattened());
            assert_eq!(replies[padding..], ["1"; 5]);
            assert!(padding == 0 || drill.world.history.collections.dropped > dropped);
            let values = drill.run_pipeline(2, pipeline(database, &reads));
            assert_eq!(values, ["1", "1", "1", "old", "1", "0"]);
        }
    });
}

/// The first late `HSET` gives the head a stamp above the removal.
#[test]
fn late_member_loses_to_a_collected_removal_after_another_insertion() {
    run_drill(3, 1, |drill| {
        let old = [&["GET other"; 150][..], &["HSET h b old", "HSET h a old"]].concat();
        drill.overtake(1, &old, &["HSET h a new", "HDEL h a"]);
        assert!(drill.world.history.collections.dropped > 0);
        let values = drill.run_pipeline(2, pipeline(1, &["HGET h a", "HGET h b"]));
        assert_eq!(values, ["nil", "old"]);
    });
}

/// The `DEL` comes at each moment of the late `HSET`, also between a check and its write.
#[test]
fn late_member_loses_to_a_delete_at_any_moment() {
    run_drill(3, 1, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(20);
        for step in 0..40 {
            let [old, repeat, delete, read] = ["HSET @ f old", "HSET @ f new", "DEL @", "HGET @ f"]
                .map(|line| line.replace('@', &format!("h{step}")));
            let progress = drill.world.send_pipeline(0, late_transaction(0, &[&old]));
            drill.wait(3);
            drill.run_pipeline(1, pipeline(0, &[&repeat]));
            drill.wait_until(|_| progress.results.borrow().len() == 7);
            let delay =
                SLOW.saturating_sub(Duration::from_millis(200)) + step * Duration::from_millis(10);
            drill.run_pipeline(1, Pipeline { delay, ..pipeline(0, &[&delete]) });
            drill.world.finish_tasks();
            assert_eq!(drill.run_pipeline(2, pipeline(0, &[&read])), ["nil"], "step {step}");
        }
    });
}

/// The later `HSET` comes at each moment of the late one, so it may be minted before it, or beside it at another replica.
#[test]
fn late_field_loses_to_a_newer_one_at_any_moment() {
    run_drill(3, 1, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(20);
        for step in 0..40 {
            let [old, later, read] = ["HSET @ f old", "HSET @ f new", "HGET @ f"]
                .map(|line| line.replace('@', &format!("h{step}")));
            let progress = drill.world.send_pipeline(0, late_transaction(0, &[&old]));
            drill.wait_until(|_| progress.results.borrow().len() == 7);
            let delay =
                SLOW.saturating_sub(Duration::from_millis(200)) + step * Duration::from_millis(10);
            drill.run_pipeline(1, Pipeline { delay, ..pipeline(0, &[&later]) });
            drill.world.finish_tasks();
            assert_eq!(drill.run_pipeline(2, pipeline(0, &[&read])), ["new"], "step {step}");
        }
    });
}

/// The first write is minted by a fast clock, and the second by a slow one that has missed the first.
#[test]
fn writes_through_one_node_keep_their_order_on_different_clocks() {
    for lines in [["SET @ 1", "SET @ 2", "GET @"], ["HSET @ f 1", "HSET @ f 2", "HGET @ f"]] {
        let [first, second, read] = lines.map(|line| {
            let lines = (0..6).map(|number| line.replace('@', &format!("k{number}")));
            Pipeline { lines: lines.collect(), ..Pipeline::default() }
        });
        run_drill(5, 1, |drill| {
            let [a, b, slow, fallback, client] = drill.nodes_for(&key("redis.0", "k0"))[..] else {
                panic!("the cluster has five nodes");
            };
            let far_side = [a, b, fallback];
            let until = drill.world.now.after(Duration::from_secs(30));
            for node in far_side {
                drill.world.nodes[node].clock_skew_ms = 400;
                drill.world.cut(Direction { from: node, to: slow }, until);
                drill.world.cut(Direction { from: slow, to: node }, until);
            }
            drill.world.nodes[slow].clock_skew_ms = -400;
            drill.wait(20);
            drill.run_pipeline(client, first.clone());
            drill.kill(&far_side);
            // Until a broken link is noticed, a write may go to a dead node, and be indeterminate.
            for node in far_side {
                drill.world.check_link(Direction { from: client, to: node });
            }
            let replies = drill.run_pipeline(client, second.clone());
            assert!(
                replies.iter().all(|reply| ["OK", "0", "1"].contains(&reply.as_str())),
                "{replies:?}"
            );
            drill.start(&far_side);
            drill.wait(60);
            assert_eq!(drill.run_pipeline(client, read.clone()), ["2"; 6]);
        });
    }
}

#[test]
fn late_members_follow_their_own_removals() {
    let removals = ["SADD s a", "SREM s a", "HSET h f 1", "DEL h"];
    run_drill(3, 1, |drill| {
        for (database, padding) in [(0, 0), (1, 150)] {
            let insertions = ["SADD s a", "HSET h f 2", "SCARD s", "HGET h f"];
            let old = [&removals[..], &vec!["GET other"; padding], &insertions].concat();
            let replies = drill.overtake(database, &old, &[]);
            assert_eq!(replies[removals.len() + padding..], ["1", "1", "1", "2"]);
        }
    });
}

/// The rival's field is newer than the transaction, but its `DEL` is still prompt.
#[test]
fn late_member_does_not_yield_to_one_that_its_transaction_deleted() {
    run_drill(3, 1, |drill| {
        let lines = [&["GET other"; 7][..], &["DEL h", "HSET h f own"]].concat();
        let delay = Duration::from_millis(230);
        let transaction = Pipeline { is_transaction: true, delay, ..pipeline(0, &lines) };
        drill.world.send_pipeline(0, transaction);
        let delay = Duration::from_millis(1400);
        drill.run_pipeline(1, Pipeline { delay, ..pipeline(0, &["HSET h f rival"]) });
        drill.world.finish_tasks();
        assert_eq!(drill.run_pipeline(2, pipeline(0, &["HGET h f"])), ["own"]);
    });
}

#[test]
fn late_write_that_cannot_precede_a_newer_one_is_refused() {
    run_drill(3, 1, |drill| {
        let old = ["HDEL h f", "DEL h", "GETDEL s", "SET n 0", "INCR n", "HSET h g old"];
        let replies = drill.overtake(0, &old, &["HSET h f new", "SET s new", "INCR n"]);
        assert_eq!(replies, ["refused", "refused", "refused", "refused", "2", "1"]);
        let reads = pipeline(0, &["HGET h f", "GET s"]);
        assert_eq!(drill.run_pipeline(2, reads), ["new"; 2]);

        let old = ["SET a old", "DEL a", "HSET h f old", "INCR n", "DEL n", "SET b old"];
        let replies = drill.overtake(STRONG, &old, &["SET a new", "HSET h f new", "INCR n"]);
        assert_eq!(replies, ["refused", "refused", "refused", "2", "refused", "OK"]);
    });
}

#[test]
fn late_writes_do_not_yield_to_their_own_transaction() {
    let lines = [
        ["SET a 1", "SET a 2", "INCR a", "SET a 7", "GET a"],
        ["DEL a", "HSET a f 1", "HSET a f 2", "DEL a", "EXISTS a"],
        ["SET a 1", "EXPIRE a 100", "SET a 2", "GETDEL a", "EXISTS a"],
    ];
    let expected =
        [["OK", "OK", "3", "OK", "7"], ["1", "1", "0", "1", "0"], ["OK", "1", "OK", "2", "0"]];
    run_drill(5, 1, |drill| {
        for database in [1, STRONG] {
            for node in 0..5 {
                let transaction = late_transaction(database, lines.as_flattened());
                assert_eq!(drill.run_pipeline(node, transaction)[7..], *expected.as_flattened());
            }
        }
    });
}

#[test]
fn pipeline_with_replies_overwrites_at_any_age() {
    run_drill(3, 1, |drill| {
        let slow = Pipeline { is_transaction: false, ..late_transaction(0, &["SET a last"]) };
        drill.world.send_pipeline(0, slow);
        drill.wait(3);
        drill.set(1, &key("redis.0", "a"), "other", Expiry::Never);
        assert_eq!(drill.get(2, &key("redis.0", "a")).as_deref(), Ok("last"));
    });
}

/// Each side has a sloppy quorum, so the late put can't see the newer one.
#[test]
fn late_put_loses_to_newer_value_beyond_a_split() {
    run_drill(5, 1, |drill| {
        drill.split(&[0, 4], 60);
        drill.wait(30);
        assert_eq!(drill.overtake(0, &["SET a old"], &["SET a new"]), ["OK"]);
        drill.wait(120);
        assert_eq!(drill.run_pipeline(0, pipeline(0, &["GET a"])), ["new"]);
    });
}

#[test]
fn late_put_loses_to_a_delete_whose_tombstone_was_collected() {
    run_drill(3, 1, |drill| {
        let old = [&["GET other"; 150][..], &["SET a old", "SET b old"]].concat();
        assert_eq!(drill.overtake(0, &old, &["SET a new", "DEL a"])[150..], ["OK"; 2]);
        assert!(drill.world.history.collections.dropped > 0);
        assert_eq!(drill.run_pipeline(2, pipeline(0, &["GET a", "GET b"])), ["nil", "old"]);
    });
}

#[test]
fn late_increment_and_expiry_run_beside_newer_increments() {
    run_drill(3, 1, |drill| {
        assert_eq!(drill.overtake(0, &["INCR n", "EXPIRE n 100"], &["INCR n"]), ["2", "1"]);
    });
}

#[test]
fn late_expiry_yields_to_newer_renewal() {
    run_drill(3, 1, |drill| {
        drill.run_pipeline(0, pipeline(0, &["SET a first EX 99", "SET b first", "SET c first"]));
        let old = ["EXPIRE a 1", "EXPIRE b 0", "EXPIRE c 99", "EXPIRE c 1"];
        let replies = drill.overtake(0, &old, &["PERSIST a", "EXPIRE b 99"]);
        assert_eq!(replies, ["1", "refused", "1", "1"]);
        drill.wait(5);
        let reads = pipeline(0, &["GET a", "GET b", "GET c"]);
        assert_eq!(drill.run_pipeline(2, reads), ["first", "first", "nil"]);
    });
}

#[test]
fn writes_after_a_slow_flush_yield_only_to_others() {
    let pairs: Vec<_> = (0..3000).map(|number| format!("k{number} first")).collect();
    let fill = format!("MSET {}", pairs.join(" "));
    run_drill(3, 1, |drill| {
        drill.run_pipeline(0, pipeline(0, &[&fill, "HSET h f first"]));
        drill.world.network.zone_delay = Duration::from_millis(100);
        let lines = ["FLUSHDB", "SET a old", "SET k1 own", "SET k2 own", "HSET h f own"];
        let transaction = Pipeline { is_transaction: true, ..pipeline(0, &lines) };
        let progress = drill.world.send_pipeline(0, transaction);
        drill.wait(3);
        drill.run_pipeline(1, pipeline(0, &["SET a new"]));
        assert!(progress.results.borrow().is_empty(), "the flush is still running");
        drill.world.finish_tasks();
        let reads = pipeline(0, &["GET a", "GET k0", "GET k1", "GET k2", "HGET h f"]);
        assert_eq!(drill.run_pipeline(2, reads), ["new", "nil", "own", "own", "own"]);
    });
}

#[test]
fn large_late_update_notices_writes_that_follow_its_reads() {
    let fields: Vec<_> = (1000..3000).map(|number| format!("f{number} old")).collect();
    let large = format!("HSET h {}", fields.join(" "));
    run_drill(3, 1, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(50);
        for (database, later, expected) in [(0, "HSET h f2999 new", "new"), (1, "DEL h", "nil")] {
            let progress = drill.world.send_pipeline(0, late_transaction(database, &[&large]));
            while drill.run_pipeline(1, pipeline(database, &["HGET h f1000"])) == ["nil"] {}
            drill.run_pipeline(1, pipeline(database, &[later]));
            assert_eq!(progress.results.borrow().len(), 7, "the update is still running");
            drill.world.finish_tasks();
            assert_eq!(drill.run_pipeline(2, pipeline(database, &["HGET h f2999"])), [expected]);
        }
    });
}
