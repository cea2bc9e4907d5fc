//! The parsers of durations and sizes that all flags and files share, and the delays between retries.

mod backoff;

use std::time::Duration;

pub use backoff::Backoff;

/// An error from parsing a duration or a size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text does not start with a number.
    #[error("is not a number with a unit")]
    NotANumber,
    /// A number is followed by this unknown unit.
    #[error("has the unknown unit `{0}`")]
    UnknownUnit(String),
    /// A number is below zero.
    #[error("is negative")]
    Negative,
    /// The result does not fit in 64 bits.
    #[error("is too large")]
    TooLarge,
}

/// Parses plain seconds (`90`), or a sum of numbers with units (`1.5h`, `1h30m`, `3 days`).
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let (mut number, mut rest) = split_number(text)?;
    let mut seconds = if rest.is_empty() { number } else { 0.0 };
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_alphabetic());
        let (unit, tail) = rest.split_at(end.filter(|end| *end > 0).unwrap_or(rest.len()));
        // humantime knows the units. It refuses some fractions, so the arithmetic is done here.
        let one = humantime::parse_duration(&format!("1{}", unit.replace('μ', "u")));
        seconds += number * one.map_err(|_| unknown(unit))?.as_secs_f64();
        if tail.trim().is_empty() {
            break;
        }
        (number, rest) = split_number(tail)?;
        if rest.is_empty() {
            return Err(UnitError::NotANumber);
        }
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| UnitError::TooLarge)
}

/// Parses plain bytes, or a number with a unit. `K`, `M`, `G`, `T` and `P` are powers of 1000, and `Ki` to `Pi` powers of
/// 1024, in either case and with or without `B`.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The range is checked.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let (number, unit) = split_number(text)?;
    let lower = unit.to_ascii_lowercase();
    let prefix = lower.strip_suffix('b').unwrap_or(&lower);
    let (prefix, base) = match prefix.strip_suffix('i') {
        Some(binary) if !binary.is_empty() => (binary, 1024.0_f64),
        _ => (prefix, 1000.0),
    };
    let mut powers = ["", "k", "m", "g", "t", "p"].into_iter().zip(0..);
    let power = powers.find(|(name, _)| *name == prefix);
    let bytes = (number * base.powi(power.ok_or_else(|| unknown(unit))?.1)).round();
    (bytes < 2.0_f64.powi(64))
        .then_some(bytes as u64)
        .ok_or(UnitError::TooLarge)
}

/// The number at the start of a text, which may contain `_`, and the trimmed rest.
pub fn split_number(text: &str) -> Result<(f64, &str), UnitError> {
    let text = text.trim();
    let end = text.find(|c: char| !matches!(c, '0'..='9' | '.' | '-' | '+' | '_'));
    let (number, rest) = text.split_at(end.unwrap_or(text.len()));
    match number.replace('_', "").parse::<f64>() {
        Ok(number) if number < 0.0 => Err(UnitError::Negative),
        Ok(number) => Ok((number, rest.trim_start())),
        Err(_) => Err(UnitError::NotANumber),
    }
}

fn unknown(unit: &str) -> UnitError {
    UnitError::UnknownUnit(unit.escape_debug().take(20).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_duration_agree() {
        for text in [
            "90m",
            "1h30m",
            "1h 30min",
            "1.5h",
            "5400",
            " 5_400 s ",
            "0.0625days",
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_mins(90)), "{text}");
        }
        for text in ["250us", "250µs", "250μs", ".25ms", "0.00025"] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_micros(250)),
                "{text}"
            );
        }
    }

    #[test]
    fn an_invalid_duration_reports_its_cause() {
        for (text, error) in [
            ("", UnitError::NotANumber),
            ("soon", UnitError::NotANumber),
            ("1h30", UnitError::NotANumber),
            ("1h-5m", UnitError::Negative),
            ("5 parsec", unknown("parsec")),
            ("5%", unknown("%")),
            ("99999999999999999999d", UnitError::TooLarge),
        ] {
            assert_eq!(parse_duration(text), Err(error), "{text}");
        }
    }

    #[test]
    fn sizes_are_decimal_or_binary() {
        for (text, bytes) in [
            ("7", 7),
            ("7B", 7),
            ("1.5k", 1_500),
            ("64 MiB", 64 << 20),
            ("1gi", 1 << 30),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        assert_eq!(parse_size("1iB"), Err(unknown("iB")));
        assert_eq!(parse_size("99999P"), Err(UnitError::TooLarge));
    }
}
