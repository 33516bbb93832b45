//! Parses byte sizes in LogQL queries and log lines.

/// Parses a size such as `5KB`, `1.5MiB` or `1,024B` into whole bytes. Units are powers of 1000, or of 1024 with an
/// `i`. The default unit is bytes.
pub fn bytes(text: &str) -> Option<f64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != ',').unwrap_or(text.len());
    let number: f64 = text[..digits].parse().or_else(|_| text[..digits].replace(',', "").parse()).ok()?;
    let unit = text[digits..].trim_start().to_ascii_lowercase();
    let scale = match unit.as_str() {
        "" | "b" => 1.0,
        "k" | "kb" => 1e3,
        "m" | "mb" => 1e6,
        "g" | "gb" => 1e9,
        "t" | "tb" => 1e12,
        "p" | "pb" => 1e15,
        "e" | "eb" => 1e18,
        "ki" | "kib" => 1024.0,
        "mi" | "mib" => 1024f64.powi(2),
        "gi" | "gib" => 1024f64.powi(3),
        "ti" | "tib" => 1024f64.powi(4),
        "pi" | "pib" => 1024f64.powi(5),
        "ei" | "eib" => 1024f64.powi(6),
        _ => return None,
    };
    Some((number * scale).trunc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_support_decimal_and_binary_units() {
        for (text, size) in [
            ("5KB", 5e3),
            ("1.5MiB", 1_572_864.0),
            ("42B", 42.0),
            ("1,024", 1024.0),
            ("1.1KiB", 1126.0),
            ("7", 7.0),
            ("2 kb", 2e3),
        ] {
            assert_eq!(bytes(text), Some(size), "{text}");
        }
        for text in ["", "KB", "5m5", "-1KB"] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }
}
