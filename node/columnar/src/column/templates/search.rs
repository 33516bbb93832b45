//! Substring search in template-encoded columns. Variable values are decoded only if they could be part of a
//! match.

use memchr::memmem;

use super::{
    DECIMALS_MAX, HOLE, NUMBER, TEXT, Template, Templates, Values, Variable, is_variable, number_of, runs,
};
use crate::column::FormatError;

/// One way in which the search string could match a template. Each pair is a template variable's index and
/// the search token that its value must match.
type Candidate<'w> = Vec<(usize, Part<'w>)>;

/// One token of the search string, and how it must match a token of the text: exactly, or as a prefix, suffix
/// or substring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part<'w> {
    Whole(&'w [u8]),
    Start(&'w [u8]),
    End(&'w [u8]),
    Within(&'w [u8]),
}

impl Part<'_> {
    fn is_in(self, run: &[u8]) -> bool {
        match self {
            Part::Whole(part) => run == part,
            Part::Start(part) => run.get(..part.len()) == Some(part),
            Part::End(part) => run.ends_with(part),
            Part::Within(part) => part.len() <= run.len() && memmem::find(run, part).is_some(),
        }
    }

    /// Returns false if no value of the variable kind `kind` can match this token.
    fn fits(&self, kind: u8) -> bool {
        let digits = self.bytes();
        match kind {
            TEXT => true,
            NUMBER => {
                digits.len() <= DECIMALS_MAX
                    && digits.iter().all(u8::is_ascii_digit)
                    && !(matches!(self, Part::Whole(_)) && digits.len() > 1 && digits[0] == b'0')
            }
            kind => {
                let is_long_enough = match self {
                    Part::Whole(_) => digits.len() == width(kind),
                    _ => digits.len() <= width(kind),
                };
                is_long_enough && digits.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            }
        }
    }

    fn bytes(&self) -> &[u8] {
        let (Part::Whole(part) | Part::Start(part) | Part::End(part) | Part::Within(part)) = self;
        part
    }
}

impl Templates<'_> {
    /// Returns, for each of the `count` strings, whether it contains `word`. `word` must not be empty.
    pub(in super::super) fn find(self, word: &[u8], count: usize) -> Result<Vec<bool>, FormatError> {
        let parts = parts(word);
        let places: Vec<Vec<Candidate<'_>>> =
            self.texts.iter().map(|text| candidates(text, &parts)).collect();
        if places.iter().all(Vec::is_empty) {
            return Ok(vec![false; count]);
        }
        let texts = self.with_texts(count)?;
        let places: Vec<_> =
            texts.templates.iter().zip(places).map(|(of, places)| of.possible(places)).collect();
        let is_needed = |template: usize, variable| {
            places[template].iter().flatten().any(|(other, _)| *other == variable)
        };
        let is_by_values = places.iter().flatten().any(|place| !place.is_empty());
        let values = if is_by_values { Some(texts.values(is_needed)?) } else { None };
        let found = texts.templates.iter().zip(places).map(|(template, places)| match &values {
            _ if places.iter().any(Vec::is_empty) => vec![true; template.count],
            Some(values) if !places.is_empty() => template.find(&places, values),
            _ => Vec::new(),
        });
        let found: Vec<Vec<bool>> = found.collect();
        // A template's vector is empty if none of its strings can match.
        let is_found = |(template, place): &(u32, u32)| {
            found[*template as usize].get(*place as usize).copied().unwrap_or_default()
        };
        Ok(texts.texts.iter().map(is_found).collect())
    }
}

impl Template {
    /// Removes candidate matches that the variable kinds rule out, such as letters in a decimal number.
    fn possible<'w>(&self, mut slots: Vec<Candidate<'w>>) -> Vec<Candidate<'w>> {
        slots.retain(|slot| slot.iter().all(|(variable, part)| part.fits(self.variables[*variable].kind)));
        slots
    }

    fn find(&self, slots: &[Candidate<'_>], values: &Values<'_>) -> Vec<bool> {
        let mut found = vec![false; self.count];
        for slot in slots {
            let mut holds = vec![true; self.count];
            for (variable, part) in slot {
                self.variables[*variable].narrow(*part, values, &mut holds);
            }
            found.iter_mut().zip(holds).for_each(|(found, holds)| *found |= holds);
        }
        found
    }
}

impl Variable {
    /// Clears `holds[i]` if this variable's value in string `i` does not match `part`.
    fn narrow(self, part: Part<'_>, values: &Values<'_>, holds: &mut [bool]) {
        let slots = self.value_range(holds.len());
        if self.kind == TEXT {
            holds
                .iter_mut()
                .zip(slots)
                .for_each(|(holds, slot)| *holds = *holds && part.is_in(values.others.get(slot)));
            return;
        }
        let values = values.numbers[slots].iter();
        let digits = part.bytes();
        // A token that covers all digits can be compared numerically.
        if matches!(part, Part::Whole(_)) || self.kind > NUMBER && digits.len() == width(self.kind) {
            let wanted = number_of(self.kind, digits);
            holds.iter_mut().zip(values).for_each(|(holds, value)| *holds &= *value == wanted);
            return;
        }
        let mut text = Vec::new();
        for (holds, value) in holds.iter_mut().zip(values).filter(|(holds, _)| **holds) {
            text.clear();
            super::render::number(self.kind, *value, &mut text);
            *holds = part.is_in(&text);
        }
    }
}

/// Returns the fixed digit count of a hexadecimal variable kind.
fn width(kind: u8) -> usize {
    usize::from(kind - NUMBER)
}

/// Splits the search string into tokens. All but the first and last must match whole tokens of the text.
fn parts(word: &[u8]) -> Vec<Part<'_>> {
    let runs: Vec<&[u8]> = runs(word).collect();
    let last = runs.len() - 1;
    let part = |(number, run)| match (number == 0, number == last) {
        (true, true) => Part::Within(run),
        (true, false) => Part::End(run),
        (false, true) => Part::Start(run),
        (false, false) => Part::Whole(run),
    };
    runs.into_iter().enumerate().map(part).collect()
}

/// Returns every possible match of the search tokens `parts` within `template`.
fn candidates<'w>(template: &[u8], parts: &[Part<'w>]) -> Vec<Candidate<'w>> {
    let is_alike =
        |a: &u8, b: &u8| *a != HOLE && *b != HOLE && a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric();
    let mut holes = 0..;
    let runs = template.chunk_by(is_alike);
    let runs: Vec<(&[u8], Option<usize>)> =
        runs.map(|run| (run, if run == [HOLE] { holes.next() } else { None })).collect();
    runs.windows(parts.len()).filter_map(|runs| candidate(runs, parts)).collect()
}

/// Aligns the search tokens `parts` with the template tokens `runs`. Returns what each template variable must
/// contain for a match, or `None` if no match is possible.
fn candidate<'w>(runs: &[(&[u8], Option<usize>)], parts: &[Part<'w>]) -> Option<Candidate<'w>> {
    let mut slot = Candidate::new();
    for ((run, variable), part) in runs.iter().zip(parts) {
        match variable {
            None if part.is_in(run) => {}
            Some(variable) if part.bytes()[0].is_ascii_alphanumeric() => {
                // Every variable value contains a digit.
                if matches!(part, Part::Whole(part) if !is_variable(part)) {
                    return None;
                }
                slot.push((*variable, *part));
            }
            _ => return None,
        }
    }
    Some(slot)
}
