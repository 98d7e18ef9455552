//! Sets the expiry of a value that isn't strong. A renewal never brings back a deleted or replaced value (rule 25).

use stator_core::feature::DataFormat;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{PutResponse, RequestError};
use stator_core::time::WallTime;
use stator_core::types::{Change, Seen, TypeError};

use crate::typed::{self, TypedObject};
use crate::{Db, Error};

impl Db<'_> {
    /// Renews all of an object's live values.
    pub(crate) async fn renew(
        &self,
        key: &ObjectKey,
        expires_at: Option<WallTime>,
    ) -> Result<PutResponse, Error> {
        let object = TypedObject::read(self, key).await?;
        self.check_undisputed(&object.reply.state)?;
        let is_typed =
            object.head.live(self.now()).is_some() && !object.is_empty_collection().await?;
        let renew_plain = || self.renew_plain(key, object.reply.seen(), expires_at);
        let has_plain = object.has_plain_value();
        if !is_typed {
            return match (has_plain, self.can_renew_plain()) {
                (false, _) => Err(Error::NotFound),
                (true, false) => Err(Error::NotRenewable),
                (true, true) => renew_plain().await,
            };
        }
        let reply = self.renew_typed(key, expires_at).await?;
        if has_plain && self.can_renew_plain() {
            match renew_plain().await {
                Ok(_) | Err(Error::NotFound) => {}
                Err(error) => return Err(error.after_write()),
            }
        }
        Ok(reply)
    }

    pub(crate) fn can_renew_plain(&self) -> bool {
        self.has_format(DataFormat::THIRD)
    }

    /// Renews the plain values of a row that was read.
    pub(crate) async fn renew_plain(
        &self,
        key: &ObjectKey,
        seen: Seen,
        expires_at: Option<WallTime>,
    ) -> Result<PutResponse, Error> {
        let renewal = |seen| Change::renewal(seen, expires_at);
        match self.put_renewal(key, renewal(seen)).await {
            Err(Error::Request(RequestError::LaterRound(_))) => {
                self.read_and_renew(key, renewal).await
            }
            result => result,
        }
    }

    pub(crate) async fn renew_typed(
        &self,
        key: &ObjectKey,
        expires_at: Option<WallTime>,
    ) -> Result<PutResponse, Error> {
        self.read_and_renew(key, |seen| Change::expiry(seen, expires_at)).await
    }

    async fn read_and_renew(
        &self,
        key: &ObjectKey,
        renewal: impl Fn(Seen) -> Change,
    ) -> Result<PutResponse, Error> {
        typed::retry(|| async {
            let seen = self.get_row(key.clone()).await?.seen();
            self.put_renewal(key, renewal(seen)).await
        })
        .await
    }

    /// Fails with [`Error::NotFound`] if the value has expired by the time the change is minted.
    async fn put_renewal(&self, key: &ObjectKey, change: Change) -> Result<PutResponse, Error> {
        match typed::put(self, key.clone(), change).await {
            Err(Error::Request(RequestError::Type(TypeError::Unsure))) => Err(Error::NotFound),
            result => result,
        }
    }
}
