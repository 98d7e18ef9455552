//! A small reference model of Redis that shares no code with the real commands. It assumes valid arguments
//! and integer scores.

use std::collections::BTreeMap;

use stator_redis::Reply;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Model(BTreeMap<String, Entry>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// The name that `TYPE` returns.
    kind: &'static str,
    /// A string is stored as one member with an empty name.
    members: Members,
    expires_at: Option<i64>,
}

type Members = BTreeMap<String, String>;
/// Errors are represented by their prefix, such as `WRONGTYPE`.
type ModelResult<T = Reply> = Result<T, &'static str>;

/// Whether a real reply matches the model's.
pub fn replies_match(real: &Reply, model: &Reply) -> bool {
    match (real, model) {
        (Reply::Error(text), Reply::Error(code)) => text.split(' ').next() == Some(code),
        (Reply::Array(real), Reply::Array(model)) => {
            real.len() == model.len()
                && real.iter().zip(model).all(|(real, model)| replies_match(real, model))
        }
        _ => real == model,
    }
}

fn parse_int(text: &str) -> ModelResult<i64> {
    text.parse().ok().filter(|number: &i64| number.to_string() == text).ok_or("ERR")
}

fn bulk(text: Option<&String>) -> Reply {
    text.map_or(Reply::Null, Reply::text)
}

impl Model {
    /// Executes a command at time `now`, in Unix milliseconds.
    pub fn execute(&mut self, line: &str, now: i64) -> Reply {
        let is_live = |_: &String, entry: &mut Entry| {
            !entry.members.is_empty() && entry.expires_at.is_none_or(|at| at > now)
        };
        self.0.retain(is_live);
        let args: Vec<&str> = line.split(' ').collect();
        let result = match args[..] {
            ["PING"] => Ok(Reply::Simple("PONG")),
            [name, ..] if name.starts_with('H') => self.hash_command(&args),
            [name, ..] if name.starts_with('Z') => self.sorted_set_command(&args),
            _ => self
                .string_command(&args, now)
                .or_else(|| self.key_command(&args, now))
                .unwrap_or_else(|| self.set_command(&args)),
        };
        self.0.retain(is_live);
        result.unwrap_or_else(|code| Reply::Error(code.to_owned()))
    }

    /// Returns a key's members, creating the key if it is missing. Empty keys are dropped after each command.
    fn members(&mut self, key: &str, kind: &'static str) -> ModelResult<&mut Members> {
        let entry = self.0.entry(key.to_owned()).or_insert(Entry {
            kind,
            members: Members::new(),
            expires_at: None,
        });
        if entry.kind == kind { Ok(&mut entry.members) } else { Err("WRONGTYPE") }
    }

    fn get_string(&mut self, key: &str) -> ModelResult<Option<String>> {
        Ok(self.members(key, "string")?.get("").cloned())
    }

    fn store(&mut self, key: &str, kind: &'static str, members: Members, expires_at: Option<i64>) {
        self.0.insert(key.to_owned(), Entry { kind, members, expires_at });
    }

    fn set_string(&mut self, key: &str, text: &str, options: &[&str], now: i64) -> ModelResult {
        let (exists, has) = (self.0.contains_key(key), |option| options.contains(&option));
        let expires_at = match options {
            [.., "PX", millis] => Some(now + parse_int(millis)?),
            [.., "PXAT", at] => Some(parse_int(at)?),
            [.., "KEEPTTL"] => self.0.get(key).and_then(|entry| entry.expires_at),
            _ => None,
        };
        let old = if has("GET") { Some(bulk(self.get_string(key)?.as_ref())) } else { None };
        let is_set = !has(if exists { "NX" } else { "XX" });
        if is_set {
            self.store(key, "string", [(String::new(), text.to_owned())].into(), expires_at);
        }
        Ok(old.unwrap_or(if is_set { Reply::OK } else { Reply::Null }))
    }

    fn add(
        &mut self,
        key: &str,
        kind: &'static str,
        member: &str,
        delta: &str,
    ) -> ModelResult<i64> {
        let members = self.members(key, kind)?;
        let sum = members
            .get(member)
            .map_or(Ok(0), |old| parse_int(old))?
            .checked_add(parse_int(delta)?)
            .ok_or("ERR")?;
        members.insert(member.to_owned(), sum.to_string());
        Ok(sum)
    }

    fn remove(&mut self, key: &str, kind: &'static str, names: &[&str]) -> ModelResult {
        let members = self.members(key, kind)?;
        Ok(Reply::count(names.iter().filter_map(|name| members.remove(*name)).count()))
    }

    fn string_command(&mut self, args: &[&str], now: i64) -> Option<ModelResult> {
        Some(match *args {
            ["GET", key] => self.get_string(key).map(|text| bulk(text.as_ref())),
            ["STRLEN", key] => {
                self.get_string(key).map(|text| Reply::count(text.map_or(0, |text| text.len())))
            }
            ["MGET", ref keys @ ..] => Ok(Reply::Array(
                keys.iter().map(|key| bulk(self.get_string(key).ok().flatten().as_ref())).collect(),
            )),
            ["SET", key, text, ref options @ ..] => self.set_string(key, text, options, now),
            ["MSET", ref pairs @ ..] => pairs
                .chunks(2)
                .try_fold(Reply::OK, |_, pair| self.set_string(pair[0], pair[1], &[], now)),
            ["SETNX", key, text] => self
                .set_string(key, text, &["NX"], now)
                .map(|reply| Reply::flag(reply == Reply::OK)),
            ["GETSET", key, text] => self.set_string(key, text, &["GET"], now),
            ["GETDEL", key] => {
                self.members(key, "string").map(|members| bulk(members.remove("").as_ref()))
            }
            ["APPEND", key, suffix] => self.members(key, "string").map(|members| {
                let text = members.entry(String::new()).or_default();
                text.push_str(suffix);
                Reply::count(text.len())
            }),
            ["INCR", key] => self.add(key, "string", "", "1").map(Reply::Integer),
            ["INCRBY", key, delta] => self.add(key, "string", "", delta).map(Reply::Integer),
            _ => return None,
        })
    }

    fn key_command(&mut self, args: &[&str], now: i64) -> Option<ModelResult> {
        let expiry = |key: &str, from: i64| {
            self.0.get(key).map_or(-2, |entry| entry.expires_at.map_or(-1, |at| at - from))
        };
        Some(Ok(match *args {
            ["TYPE", key] => Reply::Simple(self.0.get(key).map_or("none", |entry| entry.kind)),
            ["EXISTS", ref keys @ ..] => {
                Reply::count(keys.iter().filter(|key| self.0.contains_key(**key)).count())
            }
            ["PTTL", key] => Reply::Integer(expiry(key, now)),
            ["PEXPIRETIME", key] => Reply::Integer(expiry(key, 0)),
            ["DEL", ref keys @ ..] => {
                Reply::count(keys.iter().filter_map(|key| self.0.remove(*key)).count())
            }
            ["PERSIST", key] => {
                Reply::flag(self.0.get_mut(key).and_then(|entry| entry.expires_at.take()).is_some())
            }
            ["RENAME", from, to] => {
                let Some(entry) = self.0.remove(from) else { return Some(Err("ERR")) };
                self.0.insert(to.to_owned(), entry);
                Reply::OK
            }
            [name @ ("PEXPIRE" | "PEXPIREAT"), key, time, ref option @ ..] => {
                let at = parse_int(time).ok()? + if name == "PEXPIRE" { now } else { 0 };
                let entry = self.0.get_mut(key).filter(|entry| match option {
                    ["NX"] => entry.expires_at.is_none(),
                    ["XX"] => entry.expires_at.is_some(),
                    ["GT"] => at > entry.expires_at.unwrap_or(i64::MAX),
                    ["LT"] => at < entry.expires_at.unwrap_or(i64::MAX),
                    _ => true,
                });
                Reply::flag(entry.map(|entry| entry.expires_at = Some(at)).is_some())
            }
            _ => return None,
        }))
    }

    fn hash_command(&mut self, args: &[&str]) -> ModelResult {
        let fields = self.members(args[1], "hash")?;
        Ok(match *args {
            ["HSETNX", _, field, _] if fields.contains_key(field) => Reply::Integer(0),
            ["HSET" | "HSETNX", _, ref pairs @ ..] => {
                let is_new = |pair: &&[&str]| {
                    fields.insert(pair[0].to_owned(), pair[1].to_owned()).is_none()
                };
                Reply::count(pairs.chunks(2).filter(is_new).count())
            }
            ["HGET", _, field] => bulk(fields.get(field)),
            ["HLEN", _] => Reply::count(fields.len()),
            ["HGETALL", _] => Reply::Map(
                fields.iter().map(|(name, text)| (Reply::text(name), Reply::text(text))).collect(),
            ),
            ["HDEL", key, ref names @ ..] => self.remove(key, "hash", names)?,
            ["HINCRBY", key, field, delta] => Reply::Integer(self.add(key, "hash", field, delta)?),
            _ => panic!("the model doesn't support {args:?}"),
        })
    }

    fn set_command(&mut self, args: &[&str]) -> ModelResult {
        let names = |members: &Members| Reply::Set(members.keys().map(Reply::text).collect());
        Ok(match *args {
            ["SADD", key, ref names @ ..] => {
                let members = self.members(key, "set")?;
                Reply::count(
                    names
                        .iter()
                        .filter(|name| members.insert((**name).to_owned(), String::new()).is_none())
                        .count(),
                )
            }
            ["SREM", key, ref names @ ..] => self.remove(key, "set", names)?,
            ["SISMEMBER", key, name] => Reply::flag(self.members(key, "set")?.contains_key(name)),
            ["SCARD", key] => Reply::count(self.members(key, "set")?.len()),
            ["SMEMBERS", key] => names(self.members(key, "set")?),
            ["SINTER", left, right] => {
                let (mut left, right) =
                    (self.members(left, "set")?.clone(), self.members(right, "set")?);
                left.retain(|name, _| right.contains_key(name));
                names(&left)
            }
            ["SUNIONSTORE", key, left, right] => {
                let mut merged = self.members(left, "set")?.clone();
                merged.extend(self.members(right, "set")?.clone());
                let count = Reply::count(merged.len());
                self.store(key, "set", merged, None);
                count
            }
            ["SMOVE", from, _, _] if !self.0.contains_key(from) => Reply::Integer(0),
            ["SMOVE", from, to, name] => {
                self.members(to, "set")?;
                let member = self.members(from, "set")?.remove_entry(name);
                let is_moved = Reply::flag(member.is_some());
                self.members(to, "set")?.extend(member);
                is_moved
            }
            _ => panic!("the model doesn't support {args:?}"),
        })
    }

    fn sorted_set_command(&mut self, args: &[&str]) -> ModelResult {
        let members = self.members(args[1], "zset")?;
        let score = |text: &String| text.parse::<i32>().unwrap_or_default();
        Ok(match *args {
            ["ZADD", _, ref rest @ ..] => {
                let (options, pairs) =
                    rest.split_at(rest.iter().take_while(|word| parse_int(word).is_err()).count());
                let (has, mut count) = (|option| options.contains(&option), 0);
                for pair in pairs.chunks(2) {
                    let (old, new) = (members.get(pair[1]).map(score), score(&pair[0].to_owned()));
                    let keeps_old =
                        |old| has("NX") || has("GT") && new <= old || has("LT") && new >= old;
                    if !old.map_or(has("XX"), keeps_old) {
                        count += usize::from(old.is_none_or(|old| has("CH") && old != new));
                        members.insert(pair[1].to_owned(), new.to_string());
                    }
                }
                Reply::count(count)
            }
            ["ZSCORE", _, name] => {
                members.get(name).map_or(Reply::Null, |text| Reply::Score(score(text).into()))
            }
            ["ZCARD", _] => Reply::count(members.len()),
            ["ZRANGE", _, "0", "-1", "WITHSCORES"] => {
                let mut entries: Vec<_> =
                    members.iter().map(|(name, text)| (score(text), name)).collect();
                entries.sort();
                Reply::Pairs(
                    entries
                        .into_iter()
                        .map(|(score, name)| (Reply::text(name), Reply::Score(score.into())))
                        .collect(),
                )
            }
            ["ZREM", key, ref names @ ..] => self.remove(key, "zset", names)?,
            ["ZINCRBY", key, delta, name] => {
                Reply::Score(self.add(key, "zset", name, delta)? as f64)
            }
            _ => panic!("the model doesn't support {args:?}"),
        })
    }
}
