//! A strong key while a command, a transaction or a script works on it. What they make of it is written in one step.

use bytes::{Bytes, BytesMut};
use stator_core::object::{Content, StrongState, Value};
use stator_core::strong::Change;
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind};

use super::super::super::call::{fitting, has_members, type_name};
use super::super::super::failure::{Answer, Failure};
use super::super::super::reply::Reply;
use super::super::super::request::integer;
use super::super::super::table::{Command, Keys};
use super::super::counter::negated;
use super::super::{about, expiry, members, read, write};
use super::decimal;
use crate::clock;
use crate::typed::{strong_document, strong_value};

#[derive(Default)]
pub(crate) struct Draft {
    value: Option<Value>,
    changed: Changed,
    /// When a new value expires by its bucket's default.
    usual: Option<WallTime>,
    /// The most bytes that a value may have.
    most: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Changed {
    #[default]
    Nothing,
    /// The version stays.
    Expiry,
    Value,
}

/// The commands that work on a draft.
const KNOWN: &[&str] = &[
    "APPEND",
    "DECR",
    "DECRBY",
    "DEL",
    "EXISTS",
    "EXPIRE",
    "EXPIREAT",
    "GET",
    "GETDEL",
    "GETEX",
    "GETRANGE",
    "GETSET",
    "INCR",
    "INCRBY",
    "INCRBYFLOAT",
    "PERSIST",
    "PEXPIRE",
    "PEXPIREAT",
    "PSETEX",
    "PTTL",
    "SET",
    "SETEX",
    "SETNX",
    "SETRANGE",
    "STRLEN",
    "SUBSTR",
    "TIME",
    "TTL",
    "TYPE",
    "UNLINK",
];

impl Draft {
    pub(crate) fn of(state: &StrongState, usual: Option<WallTime>, most: usize) -> Self {
        Self { value: state.value().cloned(), changed: Changed::Nothing, usual, most }
    }

    /// Whether a request can work on a draft: it is about one key at most.
    pub(crate) fn serves(command: &Command, arguments: &[Bytes]) -> bool {
        let takes_many = matches!(command.name, "DEL" | "UNLINK" | "EXISTS" | "PFCOUNT");
        let is_typed =
            members::kind_of(command).is_some() && (command.keys == Keys::First || takes_many);
        (is_typed || KNOWN.contains(&command.name)) && (!takes_many || arguments.len() == 2)
    }

    /// The key of such a request, if it is about one.
    pub(crate) fn key(arguments: &[Bytes]) -> Option<&Bytes> {
        arguments.get(1)
    }

    /// What is to be written, if anything is.
    pub(crate) fn change(self) -> Option<Change> {
        match (self.changed, self.value) {
            (Changed::Nothing, _) => None,
            (Changed::Expiry, Some(value)) => Some(Change::Expire(value.metadata.expires_at)),
            (Changed::Value, Some(value)) => Some(Change::Put(value)),
            (_, None) => Some(Change::Delete),
        }
    }

    pub(crate) fn value(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    pub(crate) fn usual(&self) -> Option<WallTime> {
        self.usual
    }

    /// Sets a value that expires at a time. If that time has passed, there is none afterwards.
    pub(crate) fn put(
        &mut self,
        bytes: Bytes,
        expires_at: Option<WallTime>,
    ) -> Result<(), Failure> {
        self.value = match write::new_value(fitting(bytes, self.most)?, expires_at) {
            Content::Value(value) => Some(value),
            Content::Tombstone => None,
        };
        self.changed = Changed::Value;
        Ok(())
    }

    /// Sets other bytes. The expiry stays.
    fn replace(&mut self, bytes: Bytes) -> Result<(), Failure> {
        self.put(bytes, self.value.as_ref().and_then(|value| value.metadata.expires_at))
    }

    /// Returns whether there was a value.
    pub(crate) fn delete(&mut self) -> bool {
        let was_there = self.value.take().is_some();
        if was_there {
            self.changed = Changed::Value;
        }
        was_there
    }

    /// Sets when the value expires, which has passed if it is to be deleted.
    pub(crate) fn expire(&mut self, at: Option<WallTime>) {
        if at.is_some_and(|at| at <= clock::now()) {
            self.delete();
        } else if let Some(value) = &mut self.value {
            value.metadata.expires_at = at;
            self.changed = self.changed.max(Changed::Expiry);
        }
    }

    fn bytes(&self) -> Bytes {
        self.value.as_ref().map(|value| value.bytes.clone()).unwrap_or_default()
    }

    /// The value, for a command on strings.
    pub(crate) fn shown(&self) -> Answer {
        match &self.value {
            None => Ok(Reply::Null),
            Some(value) if has_members(value) => Err(Failure::wrong_type()),
            Some(value) => Ok(Reply::Bulk(value.bytes.clone())),
        }
    }

    /// The value, for a command on this type.
    pub(crate) fn document(&self, kind: Kind) -> Result<Option<Document>, Failure> {
        Ok(self.value.as_ref().map(|value| strong_document(value, kind)).transpose()?)
    }

    /// Sets a typed value, or none. The expiry stays.
    pub(crate) fn set_document(&mut self, document: Option<&Document>) -> Result<(), Failure> {
        let expires_at = self.value.as_ref().map_or(self.usual, |value| value.metadata.expires_at);
        let value = document.map(|document| strong_value(document, expires_at));
        if let Some(value) = &value {
            fitting(value.bytes.clone(), self.most)?;
        }
        (self.value, self.changed) = (value, Changed::Value);
        Ok(())
    }

    /// Carries out a command that [`Self::serves`]. After an error nothing has changed.
    pub(crate) fn run(&mut self, command: &Command, arguments: &[Bytes]) -> Answer {
        let argument = |at: usize| arguments.get(at).cloned().unwrap_or_default();
        let number = |at| integer(&argument(at)).ok_or_else(Failure::not_an_integer);
        if members::kind_of(command).is_some() {
            return members::run_on_draft(self, command, arguments);
        }
        if command.group == "string"
            && !matches!(command.name, "SET" | "SETEX" | "PSETEX" | "SETNX")
        {
            self.shown()?;
        }
        match command.name {
            "GET" => self.shown(),
            "STRLEN" => Ok(Reply::count(self.bytes().len())),
            "EXISTS" => Ok(Reply::Integer(self.value.is_some().into())),
            "TYPE" => Ok(Reply::Simple(type_name(self.value.as_ref()))),
            "GETRANGE" | "SUBSTR" => {
                let (bytes, ends) = (self.bytes(), (number(2)?, number(3)?));
                Ok(Reply::Bulk(bytes.slice(read::range(bytes.len(), ends))))
            }
            "SET" => write::set_draft(self, argument(2), arguments.get(3..).unwrap_or_default()),
            "SETEX" | "PSETEX" => {
                self.put(argument(3), Some(write::time_of(command.name, &argument(2))?))?;
                Ok(Reply::OK)
            }
            "SETNX" if self.value.is_some() => Ok(Reply::Integer(0)),
            "SETNX" => self.put(argument(2), self.usual).map(|()| Reply::Integer(1)),
            "GETSET" => {
                let old = self.shown()?;
                self.put(argument(2), self.usual).map(|()| old)
            }
            "GETDEL" => {
                let old = self.shown()?;
                self.delete();
                Ok(old)
            }
            "DEL" | "UNLINK" => Ok(Reply::Integer(self.delete().into())),
            "APPEND" => {
                let mut bytes = BytesMut::from(&self.bytes()[..]);
                bytes.extend_from_slice(&argument(2));
                let length = Reply::count(bytes.len());
                self.replace(bytes.freeze()).map(|()| length)
            }
            "SETRANGE" => self.overwrite(number(2)?, &argument(3)),
            "INCR" => self.add(1),
            "DECR" => self.add(-1),
            "INCRBY" => self.add(number(2)?),
            "DECRBY" => self.add(negated(number(2)?)?),
            "INCRBYFLOAT" => {
                let before = if self.value.is_some() { self.bytes() } else { "0".into() };
                let sum = Bytes::from(decimal::add(&before, &argument(2))?);
                self.set_number(sum.clone()).map(|()| Reply::Bulk(sum))
            }
            "TIME" => Ok(about::now()),
            _ => expiry::run_on_draft(self, command.name, arguments),
        }
    }

    fn add(&mut self, number: i64) -> Answer {
        let before = if self.value.is_some() { integer(&self.bytes()) } else { Some(0) };
        let sum = before.ok_or_else(Failure::not_an_integer)?.checked_add(number);
        let sum = sum.ok_or_else(Failure::overflow)?;
        self.set_number(sum.to_string().into()).map(|()| Reply::Integer(sum))
    }

    /// Only a new number expires by the bucket's default.
    fn set_number(&mut self, sum: Bytes) -> Result<(), Failure> {
        if self.value.is_some() { self.replace(sum) } else { self.put(sum, self.usual) }
    }

    /// Overwrites a part of the value.
    fn overwrite(&mut self, offset: i64, part: &[u8]) -> Answer {
        let end = end_of_range(offset, part, self.most)?;
        let mut bytes = self.bytes().to_vec();
        if !part.is_empty() {
            bytes.resize(bytes.len().max(end), 0);
            bytes[end - part.len()..end].copy_from_slice(part);
            self.replace(bytes.clone().into())?;
        }
        Ok(Reply::count(bytes.len()))
    }
}

/// Where a part ends that is written at an offset.
pub(super) fn end_of_range(offset: i64, part: &[u8], most: usize) -> Result<usize, Failure> {
    let offset = usize::try_from(offset).map_err(|_| Failure::err("offset is out of range"))?;
    let end = offset.saturating_add(part.len());
    if end > most {
        let text = "string exceeds maximum allowed size (max_object_bytes)";
        return Err(Failure::err(text));
    }
    Ok(end)
}
