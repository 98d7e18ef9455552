//! The script syntax: one command per line, `#` for comments, and `>` for output.
//!
//! ```text
//! nodes 3 [replicas 1]           three members, of which the first (three) are the primaries of everything
//! put n1 carts/a apple [ctx=X] [w=2 ...] [strict] [as Y]    a client's put through n1; its context is kept as Y
//! put n1 carts/a apple ttl=50    a put with a TTL in milliseconds
//! get n1 carts/a [r=2 ...] [as X]                  a get; its context is kept as X
//! delete n1 carts/a [ctx=X]
//! list n1 carts                  the keys of a bucket's first partition that has any
//! deliver [n1>n2]                delivers messages (on one link, or all) until none are in flight
//! drop n1>n2                     loses the messages on that link
//! repeat n1>n2                   delivers the messages and queues duplicates
//! sync [n1]                      batches reach the disk (of one node, or of all)
//! down n1 / up n1                its connections break / are made again
//! break n1>n2                    n1's connection to n2 is lost, and a new one is being made
//! mend n1>n2 / unreachable n1>n2 reconnecting succeeds / fails
//! cut n1>n2 ...                  these connections silently drop all messages from now on
//! forget-round n1                as a node that has just joined, n1 does not know the collection round
//! restart n1                     kill -9: unsynced writes are lost, actor ids are fresh
//! started n1                     its background work begins
//! lose n1                        kill -9, and its store is gone; background work begins
//! ring n3 n1 n2 n4               n3 alone learns of the next ring, in which these are the primaries
//! left n3 n1-dead n2 n4          like `ring`, but without n3; an operator has declared n1 dead
//! round n1 7                     n1 learns that collection round 7 has started
//! disk n1 reserve                only the reserve of its disk is left; `enough` undoes this
//! hints 1                        nodes started from now on hold no more hints than this
//! wait 50                        milliseconds pass; timers come due
//! stall 3000                     all nodes stall for this long; timers fire late
//! pause 3000                     like `stall`, but messages arrive before the timers
//! ```

use super::rig::Rig;

/// Runs a script, and returns it with the actual output filled in.
pub(super) fn run(script: &str) -> String {
    let mut rig = Rig::default();
    let mut output = String::new();
    for line in script.lines().filter(|line| !line.starts_with('>')) {
        output.push_str(line);
        output.push('\n');
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        rig.command(&words);
        for event in rig.take_trace() {
            output.push_str("> ");
            output.push_str(&event);
            output.push('\n');
        }
    }
    output
}
