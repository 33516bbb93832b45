//! Formats values like Go's [package fmt](https://pkg.go.dev/fmt). This file interprets format strings.

mod verbs;
mod number;
mod text;

use oteld_env::cancellation_point;

use super::functions::TEXT_BYTES_MAX;
use super::value::Value;
pub(super) use number::significant;
pub(super) use verbs::write_plain;

/// Maximum `printf` width and precision. Bounded because padding costs memory for every line.
const WIDTH_MAX: usize = 1024;

/// The flags, width and precision between `%` and the verb.
#[derive(Clone, Copy, Default)]
struct Flags {
    left: bool,
    plus: bool,
    space: bool,
    zero: bool,
    sharp: bool,
    /// `%+v`, in place of `plus`.
    field_names: bool,
    /// `%#v`, in place of `sharp`.
    go_syntax: bool,
    width: usize,
    precision: Option<usize>,
}

impl Flags {
    /// Appends `text`, padded to the width.
    fn pad(&self, out: &mut String, text: &str) {
        let missing = if self.width == 0 { 0 } else { self.width.saturating_sub(text.chars().count()) };
        if self.left {
            out.push_str(text);
            out.extend(std::iter::repeat_n(' ', missing));
        } else {
            out.extend(std::iter::repeat_n(if self.zero { '0' } else { ' ' }, missing));
            out.push_str(text);
        }
    }

    fn pad_with_spaces(&self, out: &mut String, text: &str) {
        Flags { zero: false, ..*self }.pad(out, text);
    }
}

/// Concatenates values, with a space between two of which neither is a string.
pub(super) fn print(values: &[Value]) -> String {
    joined(values, |pair| !pair.iter().any(|value| matches!(value, Value::Text(_))))
}

pub(super) fn println(values: &[Value]) -> String {
    joined(values, |_| true) + "\n"
}

fn joined(values: &[Value], is_spaced: fn(&[Value]) -> bool) -> String {
    let mut out = String::new();
    for (index, value) in values.iter().enumerate() {
        if index > 0 && is_spaced(&values[index - 1..=index]) {
            out.push(' ');
        }
        write_plain(&mut out, value);
    }
    out
}

/// Formats `values` according to `format`. As in Go, mismatches are reported inline, e.g. `%!s(MISSING)`.
/// Stops once the output exceeds [`TEXT_BYTES_MAX`], because indexes such as `%[1]s` can repeat a large argument.
pub(super) fn printf(format: &str, values: &[Value]) -> String {
    let out = String::new();
    let mut printer = Printer { rest: format, values, next: 0, has_index: false, has_bad_index: false, out };
    while let Some((before, after)) = printer.rest.split_once('%')
        && printer.out.len() <= TEXT_BYTES_MAX
    {
        cancellation_point();
        printer.out.push_str(before);
        printer.rest = after;
        printer.directive();
    }
    let Printer { mut out, rest, next, has_index, .. } = printer;
    out.push_str(rest);
    if !has_index && next < values.len() {
        for (index, value) in values[next..].iter().enumerate() {
            out.push_str(if index == 0 { "%!(EXTRA " } else { ", " });
            verbs::write_with_type(&mut out, &Flags::default(), value);
        }
        out.push(')');
    }
    out
}

struct Printer<'a> {
    /// The remainder of the format.
    rest: &'a str,
    values: &'a [Value],
    /// The position in `values` of the next argument.
    next: usize,
    /// Whether any directive so far has an index such as `[2]`.
    has_index: bool,
    /// Whether the current directive has an index that is invalid or misplaced.
    has_bad_index: bool,
    out: String,
}

impl Printer<'_> {
    /// Consumes and prints the directive after a `%`.
    fn directive(&mut self) {
        self.has_bad_index = false;
        let mut flags = self.flags();
        let Some(verb) = self.rest.chars().next() else { return self.out.push_str("%!(NOVERB)") };
        self.rest = &self.rest[verb.len_utf8()..];
        if verb == 'v' {
            flags.field_names = std::mem::take(&mut flags.plus);
            flags.go_syntax = std::mem::take(&mut flags.sharp);
        }
        match self.values.get(self.next) {
            _ if verb == '%' => self.out.push('%'),
            _ if self.has_bad_index => self.out.push_str(&format!("%!{verb}(BADINDEX)")),
            None => self.out.push_str(&format!("%!{verb}(MISSING)")),
            Some(value) => {
                verbs::write(&mut self.out, verb, &flags, value);
                self.next += 1;
            }
        }
    }

    /// Consumes everything up to the verb. An index may precede only a `*` or the verb.
    fn flags(&mut self) -> Flags {
        let mut flags = Flags::default();
        while let Some(flag) = self.rest.bytes().next() {
            match flag {
                b'-' => flags.left = true,
                b'+' => flags.plus = true,
                b' ' => flags.space = true,
                b'0' => flags.zero = true,
                b'#' => flags.sharp = true,
                _ => break,
            }
            self.rest = &self.rest[1..];
        }

        let mut follows_index = self.index();
        if self.accept('*') {
            let width = self.size_argument().unwrap_or_else(|| {
                self.out.push_str("%!(BADWIDTH)");
                0
            });
            flags.left |= width < 0;
            flags.width = WIDTH_MAX.min(width.unsigned_abs() as usize);
            follows_index = false;
        } else if let Some(width) = self.size() {
            flags.width = width;
            self.has_bad_index |= follows_index;
        }

        if self.rest.len() > 1 && self.accept('.') {
            self.has_bad_index |= follows_index;
            follows_index = self.index();
            if self.accept('*') {
                let precision = self.size_argument().and_then(|size| usize::try_from(size).ok());
                flags.precision = precision.map(|size| size.min(WIDTH_MAX));
                self.out.push_str(if precision.is_none() { "%!(BADPREC)" } else { "" });
                follows_index = false;
            } else {
                flags.precision = Some(self.size().unwrap_or(0));
            }
        }
        if !follows_index {
            self.index();
        }
        flags
    }

    /// Consumes an index, and selects its argument. Returns whether there was a well-formed index.
    fn index(&mut self) -> bool {
        if !self.accept('[') {
            return false;
        }
        let (digits, rest) = self.rest.split_once(']').unwrap_or(("", self.rest));
        let index = digits.parse::<usize>().ok().filter(|_| !digits.starts_with('+'));
        self.rest = rest;
        self.has_index = true;
        match index {
            Some(index) if (1..=self.values.len()).contains(&index) => self.next = index - 1,
            _ => self.has_bad_index = true,
        }
        index.is_some()
    }

    /// Consumes the digits of a width or precision.
    fn size(&mut self) -> Option<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
        self.rest = rest;
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(WIDTH_MAX).min(WIDTH_MAX))
    }

    /// Consumes the argument of a `*`.
    fn size_argument(&mut self) -> Option<i64> {
        let value = self.values.get(self.next)?;
        self.next += 1;
        value.as_integer()
    }

    fn accept(&mut self, c: char) -> bool {
        self.rest.strip_prefix(c).map(|rest| self.rest = rest).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verbs_match_go() {
        let text = Value::from("warn");
        let int = Value::Int(-42);
        let float = Value::Float(2.71729);
        for (format, value, expected) in [
            ("%s|", &text, "warn|"),
            ("%-6s|", &text, "warn  |"),
            ("%6s|", &text, "  warn|"),
            ("%.2s|", &text, "wa|"),
            ("%q", &text, "\"warn\""),
            ("%d", &text, "%!d(string=warn)"),
            ("%06d", &int, "-00042"),
            ("%x", &int, "-2a"),
            ("%.2f%%", &float, "2.72%"),
            ("%.3g", &float, "2.72"),
            ("%8.1f", &float, "     2.7"),
            ("%+v", &float, "2.71729"),
            ("%s %s", &text, "warn %!s(MISSING)"),
            ("none", &text, "none%!(EXTRA string=warn)"),
            ("%", &text, "%!(NOVERB)%!(EXTRA string=warn)"),
        ] {
            assert_eq!(printf(format, std::slice::from_ref(value)), expected, "{format}");
        }
        assert_eq!(printf("%v", &[Value::Float(1e6)]), "1e+06");
        assert_eq!(printf("%v", &[Value::Float(0.25)]), "0.25");
        assert_eq!(printf("%9999999v", &[Value::Nil]).len(), 1024);
    }
}
