//! Checks that links, and paths in pages, comments, messages and scripts, lead to existing files and
//! headings.

use crate::tidy::{TOP_FOLDERS, all_paths, assert_no_complaints, files};
use std::{collections::BTreeSet, path::Path};

/// The extensions, or whole names, of the files that can name others.
#[rustfmt::skip]
const TEXTS: &[&str] = &[
    "md", "rs", "py", "sh", "ts", "js", "mjs", "v", "toml", "yml", "yaml", "txt", "html", "service", "conf",
    "parts", "run", "Dockerfile", "postinst", "prerm", "gitattributes", "gitignore",
];

/// Paths that scripts create, or name in order to test that they are missed.
const TEMPORARY: [&str; 5] = [
    "docs/page.md",
    "models/large/catalogue/examples/judge.rs",
    "src/mistake.rs",
    "tools/fuzz/targets/artifacts",
    "tools/fuzz/targets/Cargo.lock",
];

/// Returns everything that a link can lead to: each file and folder, and each heading as `page.md#anchor`.
fn destinations() -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for path in all_paths() {
        all.extend(Path::new(&path).ancestors().map(|path| path.display().to_string()));
    }
    for (page, text) in files(&["md"]) {
        let headings = prose(&text).filter(|line| line.starts_with('#'));
        all.extend(headings.map(|heading| format!("{page}#{}", anchor_of(heading))));
    }
    all
}

/// Returns the lines of a page that are outside its blocks of code.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// Returns the anchor that the book gives to a heading.
fn anchor_of(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// Returns the destination of a link in a page, from the root of the repository.
fn resolve(page: &str, link: &str) -> String {
    if link.starts_with('#') {
        return format!("{page}{link}");
    }

    let mut parts: Vec<_> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." if !parts.is_empty() => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the relative links in a line of Markdown: `[text](link)`, `[name]: link` and HTML's `src="link"`.
fn links_in(line: &str) -> impl Iterator<Item = &str> {
    let outside_code = line.split('`').step_by(2);
    let starts = outside_code
        .flat_map(|text| ["](", "]: ", "src=\"", "href=\""].map(|mark| text.split(mark).skip(1)));
    let links = starts.flatten().filter_map(|rest| rest.split([')', ' ', '"']).next());
    links.filter(|link| !link.contains("://"))
}

#[test]
fn links_in_pages_lead_somewhere() {
    let destinations = destinations();

    let mut count = 0;
    let mut broken = Vec::new();
    for (page, text) in files(&["md"]) {
        for link in prose(&text).flat_map(links_in) {
            count += 1;
            let destination = resolve(&page, link);
            if !destinations.contains(&destination) {
                broken.push(format!("{page}: there is no {destination}"));
            } else if page.starts_with("docs/") && !destination.starts_with("docs/") {
                broken.push(format!(
                    "{page}: the built book lacks {destination}: name it without a link"
                ));
            }
        }
    }

    assert!(count > 300, "only {count} links were found");
    assert_no_complaints(broken);
}

fn is_from_top(path: &str) -> bool {
    path.split_once('/').is_some_and(|(top, _)| TOP_FOLDERS.contains(&top))
}

/// Returns the paths that a line names. These begin with a folder at the top of the repository, or they are
/// the names of our kinds of source file in backticks.
fn paths_in(line: &str) -> impl Iterator<Item = &str> {
    // A pattern or a variable makes a word that is no plain path.
    let words = line.split(|c: char| !c.is_alphanumeric() && !"-_./#`*${}".contains(c));
    words.filter(|word| !word.contains(['*', '$', '{', '}'])).filter_map(|word| {
        let path = word.trim_start_matches('`').trim_start_matches("../").split('`').next()?;
        let path = path.trim_end_matches(['.', '#']);
        let is_source = [".rs", ".md", ".v", ".sh", ".py"]
            .iter()
            .any(|end| path.len() > end.len() && path.ends_with(end));
        (is_from_top(path) || is_source && word.starts_with('`'))
            .then(|| path.trim_end_matches('/'))
    })
}

/// A text may shorten a path to its last parts, such as `causal/gossip.rs`. In the book, a path that begins
/// like one from the root must be one.
#[test]
fn paths_in_texts_lead_somewhere() {
    let whole = destinations();
    let mut shortened = BTreeSet::new();
    for path in &whole {
        shortened.extend(path.match_indices('/').map(|(at, _)| &path[at + 1..]));
    }

    let mut count = 0;
    let mut broken = Vec::new();
    for (file, text) in files(TEXTS) {
        // Most lines name no path, and splitting all of them into words takes seconds.
        let lines = (1..).zip(text.lines());
        for (number, line) in lines.filter(|(_, line)| line.contains('/') || line.contains('`')) {
            for path in paths_in(line) {
                count += 1;
                let may_be_short = !file.starts_with("docs/") || !is_from_top(path);
                let exists = whole.contains(path) || may_be_short && shortened.contains(path);
                if !exists && !TEMPORARY.contains(&path) {
                    broken.push(format!("{file}:{number}: there is no {path}"));
                }
            }
        }
    }

    assert!(count > 1_000, "only {count} paths were found");
    assert_no_complaints(broken);
}

#[test]
fn pages_of_the_book_are_named_after_their_titles() {
    let mut misnamed = Vec::new();
    for (page, text) in files(&["md"]) {
        if !page.starts_with("docs/") || page == "docs/SUMMARY.md" {
            continue;
        }

        let title = anchor_of(text.lines().next().unwrap_or_default());
        let name = page.trim_end_matches(".md").rsplit('/').next().unwrap_or_default();
        if !name.split('-').all(|word| title.contains(word)) {
            misnamed.push(format!("{page}: use only words of the title, {title}"));
        }
    }

    assert_no_complaints(misnamed);
}
