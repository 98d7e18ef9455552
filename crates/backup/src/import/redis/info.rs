//! Reads a source's `INFO`, to find out whether it has all the data.

use redis_protocol::resp2::types::BytesFrame;

use super::connection::Connection;

/// Empty if the user may not run `INFO`.
pub(super) struct ServerInfo(String);

impl ServerInfo {
    pub(super) async fn read(redis: &mut Connection) -> Self {
        match redis.call(&[b"INFO"]).await {
            Ok(BytesFrame::BulkString(text)) => Self(String::from_utf8_lossy(&text).into_owned()),
            _ => Self(String::new()),
        }
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    fn number(&self, name: &str) -> i64 {
        self.field(name).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// The databases that have keys, with their counts.
    pub(super) fn databases(&self) -> impl Iterator<Item = (u64, u64)> {
        let parse_line = |line: &str| {
            let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((db.parse().ok()?, rest.split(',').next()?.parse().ok()?))
        };
        self.0.lines().filter_map(parse_line).filter(|(_, keys)| *keys > 0)
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.field("master_link_status") == Some("down")
    }

    /// A replica that has restarted without its master may be the last copy, so it counts as synced. Its RDB file has kept
    /// its offset, but an append-only file has not.
    pub(super) fn is_unsynced_replica(&self) -> bool {
        // For a link that has never been up, servers report -1 or the time since 1970.
        let down_for = self.number("master_link_down_since_seconds");
        let was_linked = (0..=self.number("uptime_in_seconds") + 1).contains(&down_for);
        let may_have_restarted = self.databases().next().is_some()
            && (self.number("slave_repl_offset") > 1 || self.number("aof_enabled") == 1);
        self.is_cut_off() && !was_linked && !may_have_restarted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_without_its_masters_data_is_unsynced() {
        let down = "master_link_status:down uptime_in_seconds:60 master_link_down_since_seconds";
        for (fields, is_unsynced) in [
            (String::new(), false),
            ("master_link_status:up slave_repl_offset:0".to_owned(), false),
            (format!("{down}:-1 slave_repl_offset:1"), true),
            (format!("{down}:1799000000 slave_repl_offset:1"), true),
            (format!("{down}:-1 slave_repl_offset:0 db0:keys=3,expires=0"), true),
            (format!("{down}:-1 aof_enabled:1"), true),
            (format!("{down}:20 slave_repl_offset:0"), false),
            (format!("{down}:-1 slave_repl_offset:812 db0:keys=3,expires=0"), false),
            (format!("{down}:-1 aof_enabled:1 db0:keys=3,expires=0"), false),
        ] {
            let info = ServerInfo(fields.replace(' ', "\r\n"));
            assert_eq!(info.is_unsynced_replica(), is_unsynced, "{fields}");
        }
    }
}
