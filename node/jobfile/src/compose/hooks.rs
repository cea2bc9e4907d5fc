//! A service's `post_start` and `pre_stop`.

use starling_spec::options::{Hook, HookCommand};

use super::problems::Problems;
use super::read::{boolean, command, items, pairs, scalar};
use super::yaml::{Fault, Node};

pub(super) fn hooks(node: &Node, path: &str, problems: &mut Problems) -> Result<Vec<Hook>, Fault> {
    let mut all = Vec::new();
    for node in items(node, &format!("`{path}`"))? {
        let mut hook = HookCommand::default();
        problems.section(node, path, |key, node, _| {
            match key {
                "command" => hook.command = command(node)?,
                "user" => hook.user = Some(scalar(node)?),
                "working_dir" => hook.dir = Some(scalar(node)?),
                "environment" => hook.env = pairs(node, |_, _| None)?.into_iter().collect(),
                "privileged" if !boolean(node)? => {}
                _ => return Ok(false),
            }
            Ok(true)
        });
        if hook.command.is_empty() {
            return Err(Fault::new(
                node.line,
                format!("an entry of `{path}` has no `command`"),
            ));
        }
        // The labels hold it as JSON, and are rewritten.
        problems.budget.take(4 * crate::budget::size(&hook));
        all.push(Hook::Run(hook));
    }
    Ok(all)
}
