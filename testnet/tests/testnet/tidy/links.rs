//! Checks the links in the manual and the READMEs, and the pages that messages name.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::root;
use super::vocabulary::{manual, rust_files};

/// The lines of a page that are outside of code blocks.
fn prose(page: &Path) -> Vec<String> {
    let (text, mut is_code) = (fs::read_to_string(page).unwrap(), false);
    let lines = text.lines().filter(|line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    });
    lines.map(str::to_owned).collect()
}

fn links(page: &Path) -> Vec<String> {
    let without_code = |line: &String| String::from_iter(line.split('`').step_by(2));
    let text = String::from_iter(prose(page).iter().map(without_code));
    let targets = text
        .split("](")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(')')?.0));
    targets
        .filter(|it| !it.contains("://"))
        .map(str::to_owned)
        .collect()
}

/// The anchors of a page's headings, as mdBook and GitHub derive them.
fn anchors(page: &Path) -> BTreeSet<String> {
    let anchor = |line: &String| {
        let title = line
            .strip_prefix('#')?
            .trim_start_matches('#')
            .trim()
            .to_lowercase();
        Some(
            title
                .replace(' ', "-")
                .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), ""),
        )
    };
    prose(page).iter().filter_map(anchor).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let docs = root().join("docs").canonicalize().unwrap();
    let mut broken = Vec::new();
    for page in manual() {
        let page = page.canonicalize().unwrap();
        for link in links(&page) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if path.is_empty() {
                page.clone()
            } else {
                page.with_file_name(path)
            };
            // The book has only the files below docs/.
            let is_valid = target.canonicalize().is_ok_and(|target| {
                (target.starts_with(&docs) || !page.starts_with(&docs))
                    && (anchor.is_empty() || anchors(&target).contains(anchor))
            });
            if !is_valid {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_contents_list_every_page() {
    let docs = root().join("docs");
    let mut listed = BTreeSet::from_iter(
        links(&docs.join("SUMMARY.md"))
            .iter()
            .map(|link| docs.join(link)),
    );
    listed.insert(docs.join("SUMMARY.md"));
    let pages = BTreeSet::from_iter(starling_testing::pages(&docs));
    assert_eq!(
        pages.symmetric_difference(&listed).collect::<Vec<_>>(),
        [&docs; 0]
    );
}

#[test]
fn messages_name_pages_that_exist() {
    let mut named = 0;
    for path in rust_files().iter().chain(&manual()) {
        for rest in fs::read_to_string(path)
            .unwrap()
            .split("`starling docs ")
            .skip(1)
        {
            let page = rest.split('`').next().unwrap();
            if page.contains('/')
                && page
                    .chars()
                    .all(|c| c.is_ascii_lowercase() || "/-".contains(c))
            {
                named += 1;
                assert!(
                    root().join(format!("docs/{page}.md")).exists(),
                    "{}: {page}",
                    path.display()
                );
            }
        }
    }
    assert!(named > 0);
}
