//! Extracts links and anchors from the subset of Markdown that the repository uses.

use std::collections::BTreeSet;

/// Returns the target of each inline link and image, with its line number.
pub(super) fn links(page: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in prose(page) {
        let text: String = line.split('`').step_by(2).collect();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        links.extend(targets.map(|(target, _)| (number, target.to_owned())));
    }
    links
}

/// Returns the anchors that GitHub and mdBook give the headings.
pub(super) fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let base: String = title.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect();
        let (mut anchor, mut repetitions) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repetitions += 1;
            anchor = format!("{base}-{repetitions}");
        }
    }
    anchors
}

/// Returns the numbered lines outside fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(page.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# A `b`: c_d\n[`x`](a.md#b), ![y](c.png), `f[0](1)`\n```sh\n# Code [z](no.md)\n```\n## E\n## E";

    #[test]
    fn links_in_code_are_ignored() {
        assert_eq!(links(PAGE), [(2, "a.md#b".to_owned()), (2, "c.png".to_owned())]);
    }

    #[test]
    fn anchors_drop_punctuation_and_number_repetitions() {
        assert_eq!(Vec::from_iter(anchors(PAGE)), ["a-b-c_d", "e", "e-1"]);
    }
}
