//! Translates a regular expression into the substrings that the text index can search for.

use oteld_columnar::scan::SubstringFilter;
use regex_syntax::hir::{Class, Hir, HirKind};

/// Maximum number of strings into which an expression is expanded.
const ALTERNATIVES_MAX: usize = 16;

/// Returns a filter that is equivalent to a search for `hir`.
pub(super) fn substring_filter(hir: &Hir) -> SubstringFilter {
    // A search finds `.*word.*` in the same lines as `word`.
    let is_optional =
        |part: &Hir| matches!(part.kind(), HirKind::Repetition(repetition) if repetition.min == 0);
    let parts = sequence(hir);
    let parts = &parts[parts.iter().take_while(|part| is_optional(part)).count()..];
    let parts = &parts[..parts.len() - parts.iter().rev().take_while(|part| is_optional(part)).count()];

    if let Some(texts) = expand_all(parts, true) {
        return SubstringFilter::Any(texts.into_iter().map(SubstringFilter::ContainsAnyCase).collect());
    }
    if let Some(texts) = expand_all(parts, false) {
        return SubstringFilter::Any(texts.into_iter().map(SubstringFilter::Contains).collect());
    }
    match parts.iter().map(Hir::kind).collect::<Vec<_>>()[..] {
        [HirKind::Capture(capture)] => substring_filter(&capture.sub),
        [HirKind::Alternation(branches)] => {
            SubstringFilter::Any(branches.iter().map(substring_filter).collect())
        }
        _ => SubstringFilter::All(required(parts).into_iter().chain([SubstringFilter::Unknown]).collect()),
    }
}

/// Returns the parts of a concatenation.
pub fn sequence(hir: &Hir) -> &[Hir] {
    match hir.kind() {
        HirKind::Concat(parts) => parts,
        _ => std::slice::from_ref(hir),
    }
}

/// Returns all strings that the concatenation of `parts` matches; `None` if they are too many. If `ignores_case`, each
/// string stands for all its spellings.
fn expand_all(parts: &[Hir], ignores_case: bool) -> Option<Vec<String>> {
    parts.iter().try_fold(vec![String::new()], |mut heads, part| match &expand(part, ignores_case)?[..] {
        [tail] => {
            heads.iter_mut().for_each(|head| head.push_str(tail));
            Some(heads)
        }
        tails if heads.len() * tails.len() <= ALTERNATIVES_MAX => Some(
            heads.iter().flat_map(|head| tails.iter().map(move |tail| format!("{head}{tail}"))).collect(),
        ),
        _ => None,
    })
}

fn expand(hir: &Hir, ignores_case: bool) -> Option<Vec<String>> {
    let texts = match hir.kind() {
        HirKind::Empty => vec![String::new()],
        HirKind::Literal(text) => vec![String::from_utf8(text.0.to_vec()).ok()?],
        HirKind::Class(Class::Unicode(class)) => {
            let members = class.iter().flat_map(|range| range.start()..=range.end());
            if let Some(letter) = folded_letter(hir).filter(|_| ignores_case) {
                return Some(vec![letter.into()]);
            }
            members.take(ALTERNATIVES_MAX + 1).map(String::from).collect()
        }
        HirKind::Capture(capture) => return expand(&capture.sub, ignores_case),
        HirKind::Concat(parts) => return expand_all(parts, ignores_case),
        HirKind::Alternation(branches) => {
            let texts =
                branches.iter().map(|branch| expand(branch, ignores_case)).collect::<Option<Vec<_>>>()?;
            return Some(texts.concat());
        }
        HirKind::Repetition(repetition) if (repetition.min, repetition.max) == (0, Some(1)) => {
            return Some([vec![String::new()], expand(&repetition.sub, ignores_case)?].concat());
        }
        HirKind::Class(Class::Bytes(_)) | HirKind::Look(_) | HirKind::Repetition(_) => return None,
    };
    let has_letters = texts.iter().any(|text| text.bytes().any(|byte| byte.is_ascii_alphabetic()));
    (!(ignores_case && has_letters)).then_some(texts)
}

/// Returns filters that every match of the concatenation of `parts` passes.
fn required(parts: &[Hir]) -> Vec<SubstringFilter> {
    let mut filters = Vec::new();
    let mut literal = String::new();
    for part in parts {
        let text = if let HirKind::Literal(text) = part.kind() { str::from_utf8(&text.0).ok() } else { None };
        if let Some(text) = text.map(String::from).or(folded_letter(part).map(String::from)) {
            literal.extend(text.chars().map(fold));
            continue;
        }
        filters.push(SubstringFilter::ContainsAnyCase(std::mem::take(&mut literal)));
        match part.kind() {
            HirKind::Capture(capture) => filters.extend(required(sequence(&capture.sub))),
            HirKind::Repetition(repetition) if repetition.min > 0 => {
                filters.extend(required(sequence(&repetition.sub)));
            }
            HirKind::Alternation(branches) => {
                let of_branch = |branch| SubstringFilter::All(required(sequence(branch)));
                filters.push(SubstringFilter::Any(branches.iter().map(of_branch).collect()));
            }
            _ => {}
        }
    }
    filters.push(SubstringFilter::ContainsAnyCase(literal));
    filters.retain(|filter| !matches!(filter, SubstringFilter::ContainsAnyCase(text) if text.is_empty()));
    filters
}

/// Returns the letter of a class that holds both cases of one ASCII letter, and nothing but its other foldings.
fn folded_letter(hir: &Hir) -> Option<char> {
    let HirKind::Class(Class::Unicode(class)) = hir.kind() else { return None };
    let members = || class.iter().flat_map(|range| range.start()..=range.end());
    let letter = members().next().map(fold)?;
    (members().all(|member| fold(member) == letter) && members().filter(char::is_ascii).count() == 2)
        .then_some(letter)
}

/// The index folds the Kelvin sign and the long s in the same way.
fn fold(letter: char) -> char {
    match letter {
        '\u{212a}' => 'k',
        '\u{17f}' => 's',
        letter => letter.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_expressions_become_their_literals() {
        for (pattern, expected) in [
            ("(?i)Disk full", r#""disk full"*"#),
            ("(?i).*(error|exception).*", r#"("error"* or "exception"*)"#),
            ("[Ee]rrors?", r#"("Error" or "error")"#),
            ("pay-[0-9]+ (lock|circuit)s?", r#"("pay-"* and " "* and ("lock"* or "circuit"*) and ?)"#),
            (r"oom|\bkill", r#"("oom" or ("kill"* and ?))"#),
            ("(ab)*(cd)+", r#"("cd"* and ?)"#),
            ("abc|", r#"("abc" or "")"#),
        ] {
            let text = substring_filter(&regex_syntax::parse(pattern).unwrap()).to_string();
            let text = text.replace("contains ", "").replace(" in any case", "*");
            assert_eq!(text.replace("passes a filter", "?"), expected);
        }
    }
}
