//! `starling docs`: prints the installed manual.

use std::fs;
use std::process::ExitCode;

use clap::Args;
use starling_api::clipped;
use starling_api::text::plain;
use starling_cli::{CliError, output};
use starling_http::manual;

/// Print a page of the manual, or list the pages
///
/// The daemon also serves the manual as a searchable book: choose Manual in the web UI (`starling open`).
#[derive(Args, Debug)]
pub(super) struct DocsArgs {
    /// Page, such as `services/ingress` or `ingress`
    page: Option<String>,
}

/// The paths, without the extension, and the titles in the table of contents.
fn pages(contents: &str) -> Vec<(&str, &str)> {
    let links = contents
        .lines()
        .filter_map(|line| line.split_once('[')?.1.split_once("]("));
    links
        .filter_map(|(title, path)| Some((path.strip_suffix(".md)")?, title)))
        .collect()
}

fn find<'a>(pages: &[(&'a str, &str)], word: &str) -> Result<&'a str, CliError> {
    let name = word.split('#').next().unwrap_or_default();
    let name = name
        .trim_start_matches("../")
        .trim_start_matches("docs/")
        .trim_end_matches(".md");
    let all = pages.iter().map(|(path, _)| *path);
    let found: Vec<&str> = all
        .filter(|path| *path == name || path.rsplit('/').next() == Some(name))
        .collect();
    let word = plain(&clipped(word));
    Err(CliError::Usage(match found[..] {
        [path] => return Ok(path),
        [] => format!("the manual has no page `{word}`; `starling docs` lists the pages"),
        _ => format!(
            "several pages are named `{word}`; choose {}",
            found.join(" or ")
        ),
    }))
}

pub(super) fn docs(args: &DocsArgs) -> Result<ExitCode, CliError> {
    let dir =
        manual::installed("docs").ok_or_else(|| CliError::Other(manual::MISSING.to_owned()))?;
    let read = |page: &str| {
        let path = dir.join(format!("{page}.md"));
        fs::read_to_string(&path)
            .map_err(|error| CliError::Other(format!("{}: {error}", path.display())))
    };
    let contents = read("SUMMARY")?;
    let pages = pages(&contents);
    match &args.page {
        Some(word) => output::line(&read(find(&pages, word)?)?)?,
        None => {
            output::line(&String::from_iter(
                pages
                    .iter()
                    .map(|(path, title)| format!("{path:32}{title}\n")),
            ))?;
            output::note(&format!(
                "`starling docs PAGE` prints a page. The files are in {}.",
                dir.display()
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_by_its_path_its_name_or_a_link() {
        let pages = pages("# A\n[One](a/one.md)\n- [Two](a/two.md)\n- [Two](b/two.md)\n");
        for word in ["a/one", "one", "docs/a/one.md", "../a/one.md#part"] {
            assert_eq!(find(&pages, word).unwrap(), "a/one");
        }
        assert!(
            find(&pages, "two")
                .unwrap_err()
                .to_string()
                .contains("a/two or b/two")
        );
        assert!(find(&pages, "../../secret").is_err());
    }
}
