//! Value parsers for the load's numeric flags.

use std::time::Duration;

pub(super) fn parse_exponent(text: &str) -> Result<f64, String> {
    let number: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.0..=10.0).contains(&number) {
        return Ok(number);
    }
    Err("it must be between 0 (uniform) and 10".to_owned())
}

pub(super) fn parse_slot(text: &str) -> Result<Duration, String> {
    let slot = crate::cli::parse_duration(text)?;
    if slot < Duration::from_millis(10) {
        return Err("it must be at least 10ms".to_owned());
    }
    Ok(slot)
}

#[cfg(test)]
mod tests;
