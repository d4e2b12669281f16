//! Decimal arithmetic for INCRBYFLOAT, in which 0.1 is exact.

use bigdecimal::{BigDecimal, RoundingMode};

/// Digits after the decimal point, as in Redis.
const FRACTION_DIGITS: i64 = 17;
/// The largest decimal exponent of a `long double`.
const EXPONENT_MAX: i64 = 4932;
/// The maximum length of an input. It is large enough for a previous sum to be accepted as input.
const NUMBER_BYTES_MAX: usize = EXPONENT_MAX as usize + 32;

/// Adds two decimal strings. Returns `None` if either is invalid.
pub(crate) fn sum(a: &[u8], b: &[u8]) -> Option<String> {
    let sum =
        (parse_decimal(a)? + parse_decimal(b)?).with_scale_round(FRACTION_DIGITS, RoundingMode::HalfEven);
    Some(sum.normalized().to_plain_string())
}

fn parse_decimal(text: &[u8]) -> Option<BigDecimal> {
    let is_plain = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
    if text.len() > NUMBER_BYTES_MAX || !text.iter().all(is_plain) {
        return None;
    }
    let number: BigDecimal = std::str::from_utf8(text).ok()?.parse().ok()?;
    // Check the exponent now, because the addition would expand a huge one into that many digits.
    let (_, scale) = number.as_bigint_and_exponent();
    (-EXPONENT_MAX..=EXPONENT_MAX).contains(&scale).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_use_plain_decimal_notation() {
        for (a, b, expected) in [
            ("1", "0.25", "1.25"),
            ("1", "-1.1", "-0.1"),
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("17179869184", "1.5", "17179869185.5"),
            ("3.0", "1.0000", "4"),
            ("-1.5", "1.5", "0"),
            (".5", "5.", "5.5"),
            ("1e4000", "0", &format!("1{}", "0".repeat(4000))),
            (&format!("1{}", "0".repeat(4000)), "0", &format!("1{}", "0".repeat(4000))),
            ("1e25", "1", "10000000000000000000000001"),
            ("0.00000000000000001", "0.000000000000000001", "0.00000000000000001"),
        ] {
            assert_eq!(sum(a.as_bytes(), b.as_bytes()).as_deref(), Some(expected), "{a} + {b}");
        }
        for invalid in [
            "",
            " 1",
            "1 ",
            "abc",
            "inf",
            "nan",
            "1_000",
            "1e99999999999",
            "1e-99999",
            "0x10",
            &"1".repeat(5000),
        ] {
            assert_eq!(sum(invalid.as_bytes(), b"1"), None, "{invalid}");
        }
    }
}
