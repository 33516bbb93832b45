//! Clusters masked messages into templates (He et al., "Drain: An Online Log Parsing Approach with Fixed Depth Tree", 2017).

use std::sync::LazyLock;

use foldhash::HashMap;
use oteld_env::cancellation_point;
use regex::Regex;

use super::mask::VARIABLE;

/// Only messages with equally many tokens, and this many equal leading ones, are compared.
const PREFIX_TOKENS: usize = 2;
/// A message joins a cluster if at least this percentage of its tokens is in the template.
const EQUAL_PERCENT_MIN: usize = 80;
/// A message is compared with this many of the newest clusters. Sorted input puts similar messages close together.
const CANDIDATES_MAX: usize = 128;

/// Adjacent captures, which LogQL rejects or fails to match, and text that it would take for a named capture.
static CAPTURES: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new("<[A-Za-z_][A-Za-z0-9_]*>( *<[A-Za-z_][A-Za-z0-9_]*>)*").expect("a valid expression")
});

/// A token and the white space before it. `None` if the messages of a cluster differ in it.
#[derive(Clone, Copy)]
struct Position<'a> {
    space: Option<&'a str>,
    token: Option<&'a str>,
}

/// The result depends on the order of insertion, so callers sort the messages.
#[derive(Default)]
pub(super) struct Drain<'a> {
    templates: Vec<Vec<Position<'a>>>,
    by_prefix: HashMap<(usize, Vec<&'a str>), Vec<usize>>,
}

fn split(mut text: &str) -> Vec<Position<'_>> {
    let is_space = |c| c == ' ' || c == '\t';
    let mut positions = Vec::new();
    while !text.is_empty() {
        let (space, rest) = text.split_at(text.find(|c| !is_space(c)).unwrap_or(text.len()));
        let token;
        (token, text) = rest.split_at(rest.find(is_space).unwrap_or(rest.len()));
        positions.push(Position { space: Some(space), token: Some(token) });
    }
    positions
}

impl<'a> Drain<'a> {
    /// Adds a masked message and returns the number of its cluster.
    pub(super) fn add(&mut self, text: &'a str) -> usize {
        cancellation_point();
        let message = split(text);
        let prefix = message.iter().take(PREFIX_TOKENS).filter_map(|position| position.token).collect();
        let clusters = self.by_prefix.entry((message.len(), prefix)).or_default();
        let equal_tokens = |cluster: &usize| {
            self.templates[*cluster]
                .iter()
                .zip(&message)
                .filter(|(known, new)| known.token == new.token)
                .count()
        };
        let best =
            clusters.iter().rev().take(CANDIDATES_MAX).map(|cluster| (equal_tokens(cluster), *cluster)).max();
        let Some((_, cluster)) = best.filter(|(equal, _)| 100 * equal >= EQUAL_PERCENT_MIN * message.len())
        else {
            clusters.push(self.templates.len());
            self.templates.push(message);
            return self.templates.len() - 1;
        };
        for (known, new) in self.templates[cluster].iter_mut().zip(message) {
            known.space.take_if(|space| Some(*space) != new.space);
            known.token.take_if(|token| Some(*token) != new.token);
        }
        cluster
    }

    /// Returns the template of each cluster as a LogQL pattern.
    pub(super) fn patterns(&self) -> Vec<String> {
        let render = |template: &Vec<Position<'_>>| {
            let parts = template.iter().flat_map(|position| [position.space, position.token]);
            let text: String = parts.map(|part| part.unwrap_or(VARIABLE)).collect();
            CAPTURES.replace_all(&text, VARIABLE).into_owned()
        };
        self.templates.iter().map(render).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_differ_in_few_tokens_share_a_pattern() {
        let mut drain = Drain::default();
        let clusters = [
            "session opened for user alice",
            "session opened for user bob",
            "session opened by the root",
            "session closed for user bob",
            "got <nil> <_> here",
        ]
        .map(|text| drain.add(text));
        assert_eq!(clusters, [0, 0, 1, 2, 3]);
        let patterns = drain.patterns();
        assert_eq!([&patterns[0], &patterns[3]], ["session opened for user <_>", "got <_> here"]);
    }
}
