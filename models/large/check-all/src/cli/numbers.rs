//! Numbers on the command line: their limits and error messages.

/// Parses an integer of at least 1.
pub fn parse_positive<N: Unsigned>(text: &str) -> Result<N, String> {
    let number = text.trim().parse().ok().filter(|number| *number != N::default());
    number.ok_or_else(|| format!("`{text}` is not a number from 1 to {}", N::VALUE_MAX))
}

/// Parses an integer of at least 0.
pub fn parse_number<N: Unsigned>(text: &str) -> Result<N, String> {
    text.trim().parse().map_err(|_| format!("`{text}` is not a number from 0 to {}", N::VALUE_MAX))
}

/// An unsigned integer type.
pub trait Unsigned: std::str::FromStr + Default + PartialEq + std::fmt::Display {
    /// The maximum value.
    const VALUE_MAX: Self;
}

impl Unsigned for u8 {
    const VALUE_MAX: Self = Self::MAX;
}

impl Unsigned for u16 {
    const VALUE_MAX: Self = Self::MAX;
}

impl Unsigned for u64 {
    const VALUE_MAX: Self = Self::MAX;
}

impl Unsigned for usize {
    const VALUE_MAX: Self = Self::MAX;
}

/// Parses a number of seconds, which may have a fraction.
pub fn parse_seconds(text: &str) -> Result<f64, String> {
    let number = text.trim().parse::<f64>().ok().filter(|s| s.is_finite() && *s >= 0.0);
    number.ok_or_else(|| format!("`{text}` is not a number of seconds, such as 60 or 0.5"))
}

/// Maximum number of threads. A larger number is probably a typing error.
const THREADS_MAX: usize = 256;

/// Parses a number of threads. 0 means one per processor.
pub fn parse_threads(text: &str) -> Result<usize, String> {
    let number = text.trim().parse::<usize>().ok().filter(|number| *number <= THREADS_MAX);
    number.ok_or_else(|| format!("`{text}` is not a number from 0 to {THREADS_MAX}"))
}

/// Parses a size in bytes, with an optional unit.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    if text.starts_with('-') {
        return Err(format!("`{text}` is negative: try 12GiB"));
    }

    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1000,
        "mb" => 1000 * 1000,
        "gb" => 1000 * 1000 * 1000,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        other => return Err(format!("`{other}` is not a unit of memory: try 12GiB")),
    };

    let number: f64 = number.parse().map_err(|_| format!("`{text}` is not a size: try 12GiB"))?;
    let bytes = (number * scale as f64) as u64;
    if bytes < 1 << 20 {
        return Err(format!("`{text}` is less than 1 MiB, which no search fits into: try 12GiB"));
    }
    Ok(bytes)
}
