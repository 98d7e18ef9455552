use super::*;

const TIMEOUT: Duration = Duration::from_secs(2);

const fn at(seconds: u64) -> Instant {
    Instant::from_micros(seconds * 1_000_000)
}

/// Reads the next requests, which leave the kernel's queue empty or not.
fn read(age: &mut InputAge, seconds: u64, bytes: usize, is_empty: bool) {
    age.set_reading(Reading::BetweenRequests);
    age.on_read(at(seconds), bytes);
    age.check_queue(|| is_empty);
}

#[test]
fn timeout_refuses_input_until_the_queue_was_empty() {
    let mut age = InputAge::new(at(0));
    read(&mut age, 0, 10, false);
    age.on_timeout(at(2));
    for is_empty in [false, true] {
        assert_eq!(age.check(TIMEOUT), Err(RequestError::Expired));
        read(&mut age, 2, 10, is_empty);
    }
    assert_eq!(age.check(TIMEOUT), Err(RequestError::Expired), "it was read before");
    read(&mut age, 2, 10, true);
    assert_eq!(age.check(TIMEOUT), Ok(()));
}

#[test]
fn replies_keep_input_young() {
    let mut age = InputAge::new(at(0));
    read(&mut age, 50, 10, false);
    assert_eq!(age.waited(at(51)), Duration::from_secs(1), "an idle client doesn't wait");
    age.on_freeze(at(50), Duration::from_secs(1));
    for seconds in (52..100).step_by(2) {
        age.on_contact(at(seconds), TIMEOUT, || 1000);
        assert_eq!(age.waited(at(seconds)), Duration::ZERO);
    }
}

#[test]
fn long_silence_ages_only_the_input_that_had_arrived() {
    let mut age = InputAge::new(at(0));
    read(&mut age, 0, 10, false);
    age.on_contact(at(5), TIMEOUT, || 25);
    let waits = [6, 7, 8, 9].map(|seconds| {
        read(&mut age, seconds, 10, false);
        age.on_contact(at(seconds), TIMEOUT, || 1000);
        age.waited(at(seconds)).as_secs()
    });
    assert_eq!(waits, [6, 7, 8, 0]);
}

#[test]
fn own_writes_are_never_forgotten_while_input_is_late() {
    let mut age = InputAge::new(at(0));
    for number in 0..2 * MAX_OWN_WRITES as u64 {
        age.own_writes.record(Token::new(number.into()), Stamp::from_bits(number + 5));
    }
    age.on_contact(at(5), TIMEOUT, || 0);
    assert!(age.own_writes.stamps.len() <= MAX_OWN_WRITES);
    assert!(age.own_writes.newest(Token::new(0)) >= Stamp::from_bits(5));
    age.check_queue(|| true);
    read(&mut age, 6, 10, true);
    age.on_contact(at(6), TIMEOUT, || 0);
    assert_eq!(age.own_writes.newest(Token::new(0)), Stamp::default());
}
