use std::time::UNIX_EPOCH;

use super::*;

/// Parses words such as `apple@1`: a value, and the time of its write.
fn values(text: &str) -> Vec<StoredValue> {
    let words = text.split_whitespace().filter_map(|word| word.split_once('@'));
    words
        .map(|(value, time)| StoredValue {
            value: value.to_owned().into(),
            written_at: Some(time.to_owned()),
            ..StoredValue::default()
        })
        .collect()
}

#[test]
fn only_own_versions_are_replaced_or_deleted() {
    use Decision::{Conflict, Delete, Equal, Keep, Replace};
    let entry = Entry::new(&values("apple@1"), &values("apple@2"));
    // The decisions with the entry, without it, and with `overwrite`.
    for (source, target, expected) in [
        ("apple@1", "apple@2", [Equal, Equal, Equal]),
        ("pear@3", "apple@2", [Replace, Conflict, Replace]),
        ("", "apple@2", [Delete, Conflict, Delete]),
        ("", "apple@3", [Keep, Conflict, Keep]),
        ("", "apple@2 plum@3", [Conflict, Conflict, Keep]),
        ("apple@1", "plum@3", [Keep, Conflict, Replace]),
        ("apple@1", "", [Keep, Replace, Replace]),
        ("pear@3", "", [Conflict, Replace, Replace]),
        ("pear@3", "plum@3", [Conflict, Conflict, Replace]),
    ] {
        let decisions = [(Some(&entry), false), (None, false), (Some(&entry), true)].map(
            |(entry, overwrite)| {
                decide(entry, &values(source), &values(target), overwrite, UNIX_EPOCH)
            },
        );
        assert_eq!(decisions, expected, "{source:?} to {target:?}");
    }
}

#[test]
fn typed_values_are_finished_but_not_adopted() {
    let typed = |text: &'static str| {
        [StoredValue {
            value: text.into(),
            content_type: Some(json::MEDIA_TYPE.to_owned()),
            ..StoredValue::default()
        }]
    };
    let decide = |entry: &Entry, source: &[_], target| {
        decide(Some(entry), source, &typed(target), false, UNIX_EPOCH)
    };
    assert_eq!(
        decide(&Entry::new(&typed("5"), &typed("5")), &typed("6"), "6"),
        Decision::Conflict,
        "each bucket has its own increment"
    );

    let whole = typed(r#"["a","b"]"#);
    let interrupted = Entry::with_intent(None, &whole, UNIX_EPOCH).expect("there is a value");
    assert_eq!(decide(&interrupted, &whole, r#"["a"]"#), Decision::Replace);
    assert_eq!(decide(&interrupted, &whole, r#"["a","c"]"#), Decision::Conflict);
    assert_eq!(decide(&interrupted, &[], r#"["a"]"#), Decision::Conflict);

    // The second write is interrupted, and the application changes the first.
    for (first, second, target) in [
        ("5", "6", "6"),
        (r#"{"visits":5}"#, r#"{"visits":6}"#, r#"{"visits":6}"#),
        (r#"["a","b"]"#, r#"["a","b","c"]"#, r#"["a"]"#),
    ] {
        let copied = Entry::new(&typed(first), &typed(first));
        let interrupted =
            Entry::with_intent(Some(&copied), &typed(second), UNIX_EPOCH).expect("an entry");
        assert_eq!(decide(&interrupted, &typed(second), target), Decision::Conflict, "{target}");
        assert_eq!(decide(&interrupted, &typed(second), first), Decision::Replace, "{first}");
        let deleting = Entry::with_intent(Some(&copied), &[], UNIX_EPOCH).expect("an entry");
        assert_eq!(decide(&deleting, &typed(second), target), Decision::Conflict, "{target}");
    }
}

#[test]
fn interrupted_renewal_does_not_hide_delete() {
    let at = |seconds| UNIX_EPOCH + std::time::Duration::from_secs(seconds);
    let session =
        |seconds| [StoredValue { expiry: Expiry::At(at(seconds)), ..StoredValue::default() }];
    let copied = Entry::new(&session(10), &session(10));
    let decide_later = |interrupted_at| {
        let entry = Entry::with_intent(Some(&copied), &session(3_600), at(interrupted_at));
        decide(entry.as_ref(), &session(3_600), &[], false, at(30))
    };
    assert_eq!([decide_later(5), decide_later(20)], [Decision::Conflict, Decision::Replace]);
}

#[test]
fn expired_copy_is_replaced_only_by_later_write() {
    let at = |seconds| UNIX_EPOCH + std::time::Duration::from_secs(seconds);
    let session = |written_at, expires_at| {
        [StoredValue {
            written_at: Some(human::rfc3339(at(written_at))),
            expiry: Expiry::At(at(expires_at)),
            ..StoredValue::default()
        }]
    };
    let copied = Entry::new(&session(0, 10), &session(0, 10));
    let skipped = Entry::new(&[], &[]).with_past_expiry(Some(&copied), at(30));
    for entry in [copied, skipped] {
        let decisions = [session(9, 900), session(11, 900)]
            .map(|source| decide(Some(&entry), &source, &[], false, write_time(&source, at(30))));
        assert_eq!(decisions, [Decision::Conflict, Decision::Replace]);
    }
}

#[test]
fn conflict_is_not_resolved_by_applications_delete() {
    let entry = Entry::with_foreign(None, &values("plum@2"));
    let decide =
        |target| decide(entry.as_ref(), &values("apple@1"), &values(target), false, UNIX_EPOCH);
    assert_eq!([decide(""), decide("apple@3")], [Decision::Conflict, Decision::Equal]);
}

#[test]
fn dropped_source_neither_revives_nor_deletes() {
    let entry = Entry::new(&values("apple@1"), &values("apple@2")).disowned();
    for (source, target, expected) in [
        ("apple@3", "", Decision::Conflict),
        ("apple@3", "apple@2", Decision::Equal),
        ("", "apple@2", Decision::Keep),
    ] {
        let decision = decide(Some(&entry), &values(source), &values(target), false, UNIX_EPOCH);
        assert_eq!(decision, expected, "{source:?} to {target:?}");
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    PutSource,
    DeleteSource,
    PutTarget,
    DeleteTarget,
    Copy,
    DieBeforeWrite,
    /// The write is sent, but never applied.
    LoseWrite,
    DieAfterWrite,
    /// A new run, which may find the target empty.
    Resume,
    LoseJournal,
    CatchUp,
}

/// One key in both buckets, and the facts that the copy can't see.
#[derive(Clone, Default)]
struct Model {
    source: Vec<StoredValue>,
    target: Vec<StoredValue>,
    entry: Option<Entry>,
    /// Whether the application may have seen a copy of the key since the source last deleted it.
    was_copied: bool,
    is_in_use: bool,
    history: Vec<Step>,
}

impl Model {
    fn step(&mut self, step: Step) {
        self.history.push(step);
        let now = self.history.len();
        match step {
            Step::PutSource => self.source = values(&format!("source{now}@{now}")),
            Step::DeleteSource => (self.source, self.was_copied) = (Vec::new(), false),
            Step::PutTarget => self.target = values(&format!("application{now}@{now}")),
            Step::DeleteTarget => self.target.clear(),
            Step::Copy | Step::DieBeforeWrite | Step::LoseWrite | Step::DieAfterWrite => {
                self.copy(step);
            }
            Step::Resume if self.target.is_empty() => {
                self.entry = self.entry.take().map(Entry::without_source);
            }
            Step::Resume => {}
            Step::LoseJournal => (self.entry, self.was_copied) = (None, false),
            Step::CatchUp => {
                let assumed = self.entry.as_ref().and_then(Entry::assume_copied);
                (self.entry, self.is_in_use) = (assumed.or(self.entry.take()), true);
                self.was_copied |= self.source.first().is_some_and(|source| {
                    self.entry.is_some()
                        && self.target.iter().any(|value| value.value == source.value)
                });
            }
        }
    }

    fn copy(&mut self, step: Step) {
        let (history, old_entry) = (&self.history, self.entry.clone());
        self.entry = Entry::with_intent(old_entry.as_ref(), &self.source, UNIX_EPOCH);
        if step == Step::DieBeforeWrite {
            return;
        }
        let decision = decide(old_entry.as_ref(), &self.source, &self.target, false, UNIX_EPOCH);
        if matches!(decision, Decision::Replace | Decision::Delete) {
            let is_foreign = |value: &StoredValue| value.value.starts_with(b"application");
            assert!(!self.target.iter().any(is_foreign), "a write was lost: {history:?}");
            assert!(
                !self.was_copied || !self.target.is_empty(),
                "a delete was undone: {history:?}"
            );
            self.entry =
                self.entry.take().map(|entry| entry.with_write_sent(&self.source, self.is_in_use));
            if step == Step::LoseWrite {
                return;
            }
            let written_at = Some(format!("copied at {}", history.len()));
            let write = |value: &StoredValue| StoredValue {
                written_at: written_at.clone(),
                ..value.clone()
            };
            self.target = self.source.iter().map(write).collect();
            self.was_copied |= self.is_in_use && !self.source.is_empty();
        }
        let is_undisturbed = !history
            .iter()
            .any(|step| matches!(step, Step::PutTarget | Step::DeleteTarget | Step::LoseJournal));
        // A crash leaves it open whether an application has deleted the key.
        let has_crashed =
            history.iter().any(|step| matches!(step, Step::LoseWrite | Step::DieAfterWrite));
        let is_undisturbed =
            is_undisturbed && !(self.is_in_use && has_crashed && self.target.is_empty());
        let is_applied = !matches!(decision, Decision::Keep | Decision::Conflict);
        assert!(is_applied || !is_undisturbed, "{decision:?} without another writer: {history:?}");
        if step == Step::Copy && is_applied {
            self.entry = Some(Entry::new(&self.source, &self.target));
            self.was_copied = !self.source.is_empty();
        } else if step == Step::Copy {
            self.entry = old_entry;
        }
    }

    fn explore(&self, depth: usize) {
        use Step::*;
        let steps = [
            PutSource,
            DeleteSource,
            PutTarget,
            DeleteTarget,
            Copy,
            DieBeforeWrite,
            LoseWrite,
            DieAfterWrite,
            Resume,
            LoseJournal,
            CatchUp,
        ];
        for step in steps.into_iter().filter(|step| depth > 0 && self.history.last() != Some(step))
        {
            let mut next = self.clone();
            next.step(step);
            next.explore(depth - 1);
        }
    }
}

#[test]
fn no_order_of_writes_and_crashes_undoes_an_application_write() {
    Model::default().explore(6);
}
