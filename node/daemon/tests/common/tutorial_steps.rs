//! Reads the commands of a tutorial, and the output that it shows for them.

/// A block of commands, with its directive and the output that the page shows for it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) directive: Option<String>,
    pub(crate) commands: String,
    pub(crate) output: String,
}

pub(crate) fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut directive = None;
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(comment) = line.strip_prefix("<!-- test: ") {
            directive = Some(comment.trim_end_matches(" -->").to_owned());
        } else if let Some(language) = line.strip_prefix("```") {
            let body: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            match language {
                "sh" => steps.push(Step {
                    directive: directive.take(),
                    commands: body.join("\n"),
                    output: String::new(),
                }),
                "text" => steps.last_mut().unwrap().output = body.join("\n"),
                other => panic!("the tutorial has a block of the unknown kind `{other}`"),
            }
        }
    }
    steps
}

/// The responses of the app. Other output contains IDs and times, so it cannot be compared.
pub(crate) fn responses(output: &str) -> Vec<&str> {
    let lines = output.lines();
    lines.filter(|line| line.starts_with("visits: ")).collect()
}
