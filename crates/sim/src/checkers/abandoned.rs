//! A write whose client has given up undoes none of that client's later writes, and a pipeline whose client has waited
//! takes effect in its order (rule 2).

use crate::history::PipelinedKey;

pub(super) fn check(key: &PipelinedKey) -> Option<String> {
    let PipelinedKey { name, later_write, last_acknowledged, final_value, .. } = key;
    let value = final_value.as_ref()?;
    match (later_write, last_acknowledged) {
        (Some(later_write), _) if value.starts_with(PipelinedKey::VALUE_PREFIX) => Some(format!(
            "{name}: the abandoned write of {value} has undone the acknowledged `{later_write}`"
        )),
        (None, Some(expected)) if value != expected => {
            Some(format!("{name}: its pipeline wrote {expected} last, but it has {value}"))
        }
        _ => None,
    }
}
