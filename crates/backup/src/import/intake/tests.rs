use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::*;

/// The lines that a command would print on stderr.
#[derive(Clone, Default)]
struct Messages(Arc<Mutex<Vec<String>>>);

impl Messages {
    fn push(&self, text: String) {
        self.0.lock().push(text);
    }

    fn text(&self) -> String {
        self.0.lock().join("\n")
    }
}

impl Progress for Messages {
    fn advance(&self, _: u64) {}

    fn failed(&self, name: &str, reason: &str) {
        self.push(format!("failed: {name}: {reason}"));
    }

    fn note(&self, text: &str) {
        self.push(format!("note: {text}"));
    }

    fn warn(&self, text: &str) {
        self.push(format!("warning: {text}"));
    }
}

struct Store<F>(F);

impl<F: AsyncFn(Object) -> Result<StoreOutcome, StoreError>> Destination for Store<F> {
    async fn prepare(&self, _: &Bytes, _: SavedBucket) -> Result<(), Failure> {
        std::future::ready(Err(Failure::new("the bucket can't be created"))).await
    }

    async fn store(&self, object: Object) -> Result<StoreOutcome, StoreError> {
        self.0(object).await
    }
}

async fn run_with<Reading: Future<Output = Result<(), Failure>> + Send + 'static>(
    store: impl AsyncFn(Object) -> Result<StoreOutcome, StoreError>,
    messages: &Messages,
    read: impl FnOnce(Intake) -> Reading,
) -> (Totals, Result<(), Failure>) {
    run(&Store(store), (2, Tolerance::default()), messages, std::future::pending(), read).await
}

/// The result of an import into memory.
#[derive(Debug)]
pub(in crate::import) struct ImportResult {
    /// The first value of each key.
    pub(in crate::import) objects: BTreeMap<String, String>,
    /// Failures, warnings, notes and the final error with its advice, one per line.
    pub(in crate::import) messages: String,
    pub(in crate::import) is_success: bool,
}

/// Imports a source into memory.
pub(in crate::import) fn import(
    read: impl FnOnce(&BlockingIntake) -> Result<(), Failure> + Send + 'static,
) -> ImportResult {
    let (messages, objects) = (Messages::default(), Arc::new(Mutex::new(BTreeMap::new())));
    let stored = Arc::clone(&objects);
    let store = async move |object: Object| {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut stored = stored.lock();
        stored.insert(text(&object.key), text(&object.values[0].value));
        Ok(PUT)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let (totals, result) =
        runtime.block_on(run_with(store, &messages, |intake| intake.read_blocking(read)));
    if let Err(failure) = &result {
        messages.push(format!("error: {failure}; {}", failure.advice().unwrap_or_default()));
    }
    let objects = objects.lock().clone();
    ImportResult {
        objects,
        messages: messages.text(),
        is_success: result.is_ok() && totals.failed == 0,
    }
}

const PUT: StoreOutcome = StoreOutcome::Put { bytes: 1, newest_only: false };

/// Submits the keys 0 to 999.
async fn submit_keys(intake: Intake) -> Result<(), Failure> {
    for number in 0..1000 {
        let object =
            Object { bucket: "b".into(), key: number.to_string().into(), ..Object::default() };
        intake.submit(Record::Object { location: format!("key {number}"), object }).await?;
    }
    Ok(())
}

fn cause(result: Result<(), Failure>) -> String {
    result.expect_err("the import is incomplete").cause().to_owned()
}

#[tokio::test]
async fn panic_fails_only_its_object() {
    let store = async |object: Object| {
        assert_ne!(object.key, "7");
        Ok(PUT)
    };
    let messages = Messages::default();
    let (totals, _) = run_with(store, &messages, submit_keys).await;
    assert_eq!((totals.read, totals.objects, totals.failed), (1000, 999, 1));
    assert!(messages.text().starts_with("failed: key 7: "), "{}", messages.text());
}

#[test]
fn no_object_follows_a_bucket_that_lacks_its_properties() {
    let result = import(|intake| {
        intake.prepare("b".into(), SavedBucket::default())?;
        let values = vec![stator_client::StoredValue::default()];
        intake.submit_object(String::new(), Object { values, ..Object::default() }, Vec::new())
    });
    assert!(!result.is_success && result.objects.is_empty(), "{result:?}");
}

#[test]
fn reader_panic_fails_import() {
    let result = import(|_| panic!("a bug"));
    assert!(!result.is_success && result.messages.contains("incomplete"), "{result:?}");
}

#[tokio::test]
async fn unaccounted_record_fails_import() {
    let lose_one = async |intake: Intake| {
        intake.records_read.fetch_add(1, Ordering::SeqCst);
        submit_keys(intake).await
    };
    let (totals, result) = run_with(async |_| Ok(PUT), &Messages::default(), lose_one).await;
    assert!(cause(result).contains("1 of 1001 records"));
    assert_eq!((totals.objects, totals.failed), (1000, 1));
}

#[tokio::test]
async fn fatal_error_ends_import_with_blocked_source() {
    let blocked_source = async |intake: Intake| {
        let object = Object { bucket: "b".into(), key: "k".into(), ..Object::default() };
        intake.submit(Record::Object { location: String::new(), object }).await?;
        std::future::pending().await
    };
    let store = async |_| Err(StoreError::Fatal(Failure::new("the bucket is full")));
    let (totals, result) = run_with(store, &Messages::default(), blocked_source).await;
    assert_eq!((cause(result).as_str(), totals.failed), ("the bucket is full", 1));
}
