//! Confirms the rows that a request has only read, if its bucket has `region_confirms` (rule 32).
//!
//! For example, a `DEL` times out after this region has stored its tombstone. The repeated `DEL` finds nothing to
//! delete, but must not succeed until another region has that tombstone. Deleting again would also remove a concurrent
//! write, so the tombstone is sent as it is ([`Change::confirmation`]).
//!
//! Nor may a request find its work done because a value has expired by this node's clock alone (rule 25).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use stator_core::access::Denied;
use stator_core::coordinator::{distant_regions, region_confirms};
use stator_core::membership::admin::AdminResult;
use stator_core::object::{BucketName, ObjectKey, ObjectState};
use stator_core::protocol::members::IndexResponse;
use stator_core::protocol::request::{
    ClientResult, ListEntry, ListPage, ListRequest, NewValue, Operation, Precedence, PutRequest,
    RequestError, Response,
};
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::ring::view::View;
use stator_core::time::{ClockOrigin, Instant, WallTime};
use stator_core::types::{Change, Head, Seen};

use crate::typed::TypedObject;
use crate::{Db, Error, KeyLock, Node};

/// The number of rows confirmed concurrently.
const MAX_IN_FLIGHT: usize = 32;
/// Once this much was read, it is confirmed without waiting for the request's end.
const MAX_PENDING_BYTES: usize = 1 << 20;
/// The memory for a pending row, apart from its key and state.
const ROW_BYTES: usize = 256;

/// Records the rows that one request reads, so that [`Self::confirm`] can send them to other regions.
pub struct ConfirmedReads<'a> {
    db: &'a Db<'a>,
    rows: Mutex<Rows>,
}

#[derive(Default)]
struct Rows {
    pending: BTreeMap<ObjectKey, Seen>,
    pending_bytes: usize,
    /// A write confirms its whole row.
    written: BTreeSet<ObjectKey>,
}

impl Rows {
    fn add(&mut self, key: &ObjectKey, seen: Seen, bytes: usize) {
        // If a tombstone was collected, all regions have had it.
        if !seen.state.is_unwritten() && !self.written.contains(key) {
            self.pending_bytes += ROW_BYTES + key.key().as_bytes().len() + bytes;
            self.pending.entry(key.clone()).or_insert(seen);
        }
    }

    fn mark_written(&mut self, key: ObjectKey) {
        self.pending.remove(&key);
        self.written.insert(key);
    }

    fn take_pending(&mut self) -> BTreeMap<ObjectKey, Seen> {
        self.pending_bytes = 0;
        std::mem::take(&mut self.pending)
    }
}

impl<'a> ConfirmedReads<'a> {
    pub fn new(db: &'a Db<'a>) -> Self {
        // Starts a shared deadline, so that it also covers the confirmations.
        db.remaining();
        Self { db, rows: Mutex::default() }
    }

    /// The handle for the request.
    pub fn db(&self) -> Db<'_> {
        self.db.with_node(self)
    }

    /// Waits until enough regions have the rows that were read and not written.
    pub async fn confirm(&self) -> Result<(), Error> {
        let result = self.confirm_pending().await.map_err(Error::from);
        if self.rows.lock().written.is_empty() {
            result
        } else {
            result.map_err(Error::after_write)
        }
    }

    async fn confirm_pending(&self) -> Result<(), RequestError> {
        let rows = self.rows.lock().take_pending();
        let confirm = |(key, seen)| self.db.confirm_row(key, seen);
        stream::iter(rows).map(Ok).try_for_each_concurrent(MAX_IN_FLIGHT, confirm).await
    }

    async fn execute(&self, operation: Operation, timeout: Duration) -> ClientResult {
        let response = match operation {
            Operation::List(request) if request.members.is_some() => {
                Response::List(self.list_members(request, timeout).await?)
            }
            operation => {
                let key = operation.key().cloned();
                let response = self.db.node.request(operation, timeout).await?;
                match (key, &response, &mut *self.rows.lock()) {
                    (Some(key), Response::Get(read), rows) => {
                        rows.add(&key, read.seen(), response.bytes());
                        for row in read.members.iter().flatten() {
                            let state = row.outline.clone();
                            rows.add(&row.key, Seen { state, ..read.seen() }, 0);
                        }
                    }
                    (Some(key), Response::Put(put), rows) => match &put.receipt {
                        None => rows.mark_written(key),
                        Some(receipt) => (receipt.head.iter().chain(&receipt.members))
                            .for_each(|row| rows.mark_written(row.key.clone())),
                    },
                    _ => {}
                }
                response
            }
        };
        if !matches!(response, Response::Put(_))
            && self.rows.lock().pending_bytes > MAX_PENDING_BYTES
        {
            self.confirm_pending().await?;
        }
        Ok(response)
    }

    /// Lists members here and in other regions, so that only the rows that differ need a confirmation.
    async fn list_members(
        &self,
        request: Box<ListRequest>,
        timeout: Duration,
    ) -> Result<ListPage, RequestError> {
        let (page, distant) =
            join(self.list(request.clone(), timeout), self.list_distant(&request, timeout)).await;
        let (mut page, distant) = (page?, distant?);
        // Their write quorum may still be there, so confirm all rows instead.
        let distant = distant.unwrap_or_else(|| {
            let index_responses = page.index_responses.first().map(|_| IndexResponse::Unavailable);
            vec![ListPage {
                index_responses: index_responses.into_iter().collect(),
                ..ListPage::default()
            }]
        });
        let generation = Some(page.generation);
        for row in &page.entries {
            if !distant.iter().all(|page| has_row(page, row)) {
                let seen = Seen { round: page.round.0, generation, state: row.outline.clone() };
                self.rows.lock().add(&row.key, seen, row.bytes as usize);
            }
        }
        // The caller lists the members on which any indexes differ, and takes its result from this region's rows.
        page.index_responses.extend(distant.into_iter().flat_map(|page| page.index_responses));
        Ok(page)
    }

    /// Returns a page from as many other regions as must confirm a write, or `None` if too few have a read quorum.
    async fn list_distant(
        &self,
        request: &ListRequest,
        timeout: Duration,
    ) -> Result<Option<Vec<ListPage>>, RequestError> {
        let view = self.db.node.view();
        let needed = region_confirms(&view, &view.bucket(&request.bucket), &self.db.quorum)?;
        let list_in = |region| {
            let mut request = Box::new(request.clone());
            request.members.iter_mut().for_each(|members| members.region = Some(region));
            self.list(request, timeout)
        };
        let mut listings: FuturesUnordered<_> = distant_regions(&view).map(list_in).collect();
        let mut pages = Vec::new();
        while pages.len() + 1 < usize::from(needed) {
            match listings.next().await {
                Some(Ok(page)) => pages.push(page),
                Some(Err(error @ RequestError::LaterRound(_))) => return Err(error),
                Some(Err(_)) => {}
                None => return Ok(None),
            }
        }
        Ok(Some(pages))
    }

    async fn list(
        &self,
        request: Box<ListRequest>,
        timeout: Duration,
    ) -> Result<ListPage, RequestError> {
        match self.db.node.request(Operation::List(request), timeout).await? {
            Response::List(page) => Ok(page),
            _ => unreachable!("a listing is answered with a page"),
        }
    }
}

fn has_several_regions(view: &View) -> bool {
    view.ring.as_ref().is_some_and(|ring| ring.has_several_regions())
}

fn has_row(page: &ListPage, row: &ListEntry) -> bool {
    let index = page.entries.binary_search_by_key(&&row.position, |entry| &entry.position);
    index.is_ok_and(|index| page.entries[index].outline == row.outline)
}

impl Node for ConfirmedReads<'_> {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let response = if self.db.waits_for_regions(operation.bucket()) {
            self.execute(operation, timeout).boxed()
        } else {
            self.db.node.request(operation, timeout)
        };
        if self.db.node.view().dissenting_clock.is_none() {
            return response;
        }
        let check = |response: ClientResult| match &response {
            Ok(Response::Get(read)) => self.db.check_undisputed(&read.state).and(response),
            _ => response,
        };
        response.map(check).boxed()
    }

    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        self.db.node.unrestricted()
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        self.db.node.check_value(bucket, bytes)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        self.db.node.enable_types(timeout)
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        self.db.node.lock(key, timeout)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.db.node.sleep(duration)
    }

    fn view(&self) -> Arc<View> {
        self.db.node.view()
    }

    fn wall_time(&self) -> WallTime {
        self.db.node.wall_time()
    }

    fn instant(&self) -> Instant {
        self.db.node.instant()
    }
}

impl Db<'_> {
    /// Whether a write that reads first may need [`ConfirmedReads`].
    #[inline]
    pub fn needs_confirmed_reads(&self) -> bool {
        let view = self.node.view();
        has_several_regions(&view) || view.dissenting_clock.is_some()
    }

    /// Fails if a value has expired by this node's clock, but not by one that it has measured. Unknown clocks don't count, or a
    /// node that restarts in a cut-off region couldn't list a bucket with any expired key.
    pub fn check_undisputed(&self, state: &ObjectState) -> Result<(), RequestError> {
        let view = self.node.view();
        if view.dissenting_clock.is_none_or(|clock| clock == ClockOrigin::UNKNOWN) {
            return Ok(());
        }
        let head = Head::from_state(state);
        let values = head
            .independent_siblings(state)
            .filter_map(|sibling| sibling.live(WallTime::default()));
        let mut expiries = values
            .filter_map(|value| value.metadata.expires_at)
            .chain(head.expires_at.filter(|_| !head.is_deleted));
        if expiries.any(|expiry| view.is_disputed(expiry, self.now())) {
            return Err(RequestError::ClocksDisagree);
        }
        Ok(())
    }

    /// Whether writes to this bucket wait for other regions.
    pub(crate) fn waits_for_regions(&self, bucket: &BucketName) -> bool {
        let view = self.node.view();
        has_several_regions(&view)
            && !bucket.is_strong()
            && region_confirms(&view, &view.bucket(bucket), &self.quorum) != Ok(1)
    }

    /// Confirms listed keys that a request skips because they are deleted or have expired. Like listing, this needs no
    /// read permission.
    pub async fn confirm_skipped(&self, entries: &[ListEntry]) -> Result<(), Error> {
        entries.iter().try_for_each(|entry| self.check_undisputed(&entry.outline))?;
        if !entries.first().is_some_and(|entry| self.waits_for_regions(entry.key.bucket())) {
            return Ok(());
        }
        let unrestricted = self.node.unrestricted();
        let db =
            self.with_node(unrestricted.as_deref().map_or(self.node, |node| node as &dyn Node));
        let confirmations: Vec<_> = entries.iter().map(|entry| db.confirm_listed(entry)).collect();
        stream::iter(confirmations).buffer_unordered(MAX_IN_FLIGHT).try_collect().await
    }

    async fn confirm_listed(&self, entry: &ListEntry) -> Result<(), Error> {
        let scope = self.budget.scope();
        let db = self.with_budget(&scope);
        let mut read = db.get_row(entry.key.clone()).await?;
        if !read.state.vector().includes(entry.outline.vector()) {
            // The listing has met the only replica with the tombstone, and the read has not.
            read = db.clone().with_quorum(self.all_primaries()).get_row(entry.key.clone()).await?;
        }
        let reads = ConfirmedReads::new(&db);
        reads.rows.lock().add(&entry.key, read.seen(), 0);
        // If it is an emptied collection, this reads the removals of its members.
        TypedObject::new(&reads.db(), &entry.key, read).is_empty_collection().await?;
        reads.confirm().await
    }

    pub(crate) async fn confirm_row(&self, key: ObjectKey, seen: Seen) -> Result<(), RequestError> {
        match self.send_confirmation(key.clone(), seen).await {
            Err(RequestError::LaterRound(_)) => {}
            result => return result,
        }
        // A state from before a collection round must not be sent (rule 13).
        let read = Operation::Get {
            key: key.clone(),
            quorum: self.all_primaries(),
            with_context: false,
            members: None,
        };
        match self.node.request(read, self.remaining()).await? {
            Response::Get(read) if read.state.is_unwritten() => Ok(()),
            Response::Get(read) => self.send_confirmation(key, read.seen()).await,
            _ => unreachable!("a get is answered with a state"),
        }
    }

    fn all_primaries(&self) -> QuorumSettings {
        QuorumSettings { r: Some(Level::All), mode: Some(QuorumMode::Strict), ..self.quorum }
    }

    async fn send_confirmation(&self, key: ObjectKey, seen: Seen) -> Result<(), RequestError> {
        let value = NewValue::Typed(Box::new(Change::confirmation(seen)));
        let (quorum, precedence) = (self.quorum, Precedence::Newest);
        let request = PutRequest { key, context: None, value, quorum, precedence };
        self.node.request(Operation::Put(Box::new(request)), self.remaining()).await.map(drop)
    }
}
