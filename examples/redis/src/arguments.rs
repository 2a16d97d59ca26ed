//! Parses the arguments of commands. Each error is the one that Redis replies with.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use crate::store::{NOT_AN_INTEGER, Reply, integer, number};

/// Parses the amount of `INCRBY`, or an expiry.
pub fn amount(word: &[u8]) -> Result<i64, Reply> {
    integer(word).ok_or_else(|| Reply::error(NOT_AN_INTEGER))
}

/// Parses the options of `SET`: `EX seconds` or `PX milliseconds`. If an option is repeated, the last one counts.
pub fn ttl(options: &[Bytes]) -> Result<Option<Duration>, Reply> {
    let syntax_error = || Reply::error("syntax error");
    let (pairs, []) = options.as_chunks::<2>() else { return Err(syntax_error()) };
    let Some([unit, count]) = pairs.last() else { return Ok(None) };
    if pairs.iter().any(|[other, _]| !other.eq_ignore_ascii_case(unit)) {
        return Err(syntax_error());
    }
    let from_count = match &unit.to_ascii_uppercase()[..] {
        b"EX" => Duration::from_secs,
        b"PX" => Duration::from_millis,
        _ => return Err(syntax_error()),
    };
    match u64::try_from(amount(count)?).map(from_count) {
        Ok(ttl) if !ttl.is_zero() && is_in_range(ttl) => Ok(Some(ttl)),
        _ => Err(Reply::error("invalid expire time in 'set' command")),
    }
}

/// Parses the timeout of `BLPOP`, which is in seconds and is rounded up to milliseconds. Zero means no limit.
pub fn timeout(word: &[u8]) -> Result<Duration, Reply> {
    let Some(seconds) = number::<f64>(word).filter(|seconds| !seconds.is_nan()) else {
        return Err(Reply::error("timeout is not a float or out of range"));
    };
    let milliseconds = (seconds * 1_000.0).ceil();
    if milliseconds < 0.0 {
        return Err(Reply::error("timeout is negative"));
    }
    let timeout = Duration::from_millis(milliseconds as u64);
    if !is_in_range(timeout) {
        return Err(Reply::error("timeout is out of range"));
    }
    Ok(if timeout.is_zero() { Duration::MAX } else { timeout })
}

/// Parses the protocol version of `HELLO`.
pub fn protocol(word: &[u8]) -> Result<u8, Reply> {
    match integer(word) {
        Some(version @ (2 | 3)) => Ok(version as u8),
        Some(_) => Err(Reply::Error("NOPROTO unsupported protocol version".into())),
        None => Err(Reply::error("Protocol version is not an integer or out of range")),
    }
}

/// Returns whether the deadline after `delay` fits in an `i64` of Unix milliseconds, as Redis requires.
fn is_in_range(delay: Duration) -> bool {
    let deadline = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(delay);
    i64::try_from(deadline.as_millis()).is_ok()
}
