//! The `ip()` filter, which matches an IPv4 or IPv6 address, a range `from-to` or a network such as
//! `10.0.0.0/8`.

use std::net::IpAddr;

use oteld_query_foundation::QueryError;

/// An inclusive range of IP addresses of one address family.
#[derive(Debug, PartialEq)]
pub(super) struct IpRange {
    first: IpAddr,
    last: IpAddr,
}

impl IpRange {
    pub(super) fn new(text: &str) -> Result<Self, QueryError> {
        let range = if let Some((first, last)) = text.split_once('-') {
            first.trim().parse().ok().zip(last.trim().parse().ok())
        } else if let Some((address, bits)) = text.split_once('/') {
            address
                .trim()
                .parse()
                .ok()
                .zip(bits.trim().parse().ok())
                .and_then(|(address, bits)| network(address, bits))
        } else {
            text.trim().parse().ok().map(|address| (address, address))
        };
        match range {
            Some((first, last)) if first <= last && first.is_ipv4() == last.is_ipv4() => {
                Ok(IpRange { first, last })
            }
            _ => Err(QueryError::bad(format!("ip: {text:?} is not a valid IP address, range or network"))),
        }
    }

    fn contains(&self, address: IpAddr) -> bool {
        // All of IPv4 is ordered before IPv6.
        self.first <= address && address <= self.last
    }

    /// Returns whether a label value is an IP address in this range.
    pub(super) fn matches(&self, value: &str) -> bool {
        value.trim().parse().is_ok_and(|address| self.contains(address))
    }

    /// Returns whether the line contains an IP address in this range.
    pub(super) fn is_in(&self, line: &str) -> bool {
        let candidates = line.split(|c: char| !c.is_ascii_hexdigit() && !matches!(c, '.' | ':'));
        candidates.filter(|text| text.len() >= 2).any(|text| {
            let text = text.trim_end_matches('.');
            if let Ok(address) = text.parse() {
                return self.contains(address);
            }
            // The address may be followed by a port, or preceded by letters that are also hex digits.
            let parts = text.split(|c: char| !c.is_ascii_digit() && c != '.');
            let mut v4 = parts.map(|part| part.trim_matches('.'));
            let v6 = text.trim_end_matches(':');
            v4.any(|part| part.contains('.') && self.matches(part)) || self.matches(v6)
        })
    }
}

/// The first and the last address of a network.
fn network(address: IpAddr, bits: u32) -> Option<(IpAddr, IpAddr)> {
    match address {
        IpAddr::V4(address) => {
            let hosts = u32::MAX.checked_shr(bits).unwrap_or(0);
            let first = u32::from(address) & !hosts;
            (bits <= 32).then(|| (IpAddr::V4(first.into()), IpAddr::V4((first | hosts).into())))
        }
        IpAddr::V6(address) => {
            let hosts = u128::MAX.checked_shr(bits).unwrap_or(0);
            let first = u128::from(address) & !hosts;
            (bits <= 128).then(|| (IpAddr::V6(first.into()), IpAddr::V6((first | hosts).into())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_found_in_lines() {
        for (pattern, line, found) in [
            ("192.168.4.5", "from 192.168.4.5 to x", true),
            ("192.168.4.5", "from 192.168.4.50", false),
            ("192.168.4.5", "from 1192.168.4.5", false),
            ("192.168.4.5/16", "192.168.9.9:8080 GET", true),
            ("192.168.4.5/16", "client=192.169.0.1.", false),
            ("192.168.4.1-192.168.4.9", "addr=192.168.4.5, ok", true),
            ("192.168.4.1-192.168.4.9", "addr=192.168.4.10", false),
            ("0.0.0.0/0", "version 1.2.3", false),
            ("0.0.0.0/0", "at ::1", false),
            ("::1", "[::1]:80", true),
            ("2001:db8::/32", "peer 2001:db8::7: reset", true),
            ("2001:db8::/32", "peer 2001:db9::7", false),
        ] {
            let range = IpRange::new(pattern).expect(pattern);
            assert_eq!(range.is_in(line), found, "{pattern} in {line}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in ["", "1.2.3", "1.2.3.4/33", "1.2.3.4-::1", "9.9.9.9-1.1.1.1", "x", "1.2.3.4/x"] {
            assert!(IpRange::new(text).is_err(), "{text}");
        }
    }
}
