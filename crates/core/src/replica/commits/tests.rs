use super::*;

#[test]
fn waiters_are_released_in_ticket_order() {
    let mut commits = CommitQueue::default();
    let mut out = Effects::new();
    let tickets: Vec<Ticket> = (0..3).map(|_| commits.write(Batch::new(), &mut out)).collect();
    assert!(tickets.is_sorted_by(|a, b| a < b));
    let sent: Vec<Ticket> = out
        .drain()
        .map(|effect| match effect {
            Effect::Write { ticket, .. } => ticket,
            other => panic!("no batch: {other:?}"),
        })
        .collect();
    assert_eq!(sent, tickets);
    let waiter = |number| Waiter::Coordinator(RequestId::new(0, number));
    for (number, &ticket) in (1..).zip(&tickets) {
        commits.wait(ticket, waiter(number));
    }
    commits.wait(tickets[1], waiter(9));
    assert_eq!(commits.on_synced(Ticket(0)), []);
    assert_eq!(commits.on_synced(tickets[1]), [waiter(1), waiter(2), waiter(9)]);
    assert_eq!(commits.on_synced(tickets[1]), []);
    assert_eq!(commits.on_synced(tickets[2]), [waiter(3)]);
}
