//! Keeps the jobs that mount local directories on the local node.

use starling_api::{Client, Target, VolumeView};
use starling_jobfile::compose::place;
use starling_jobfile::desired_jobs::DesiredJob;

use crate::error::CliError;

/// Pins each job that mounts a local directory to the local node. Fails if one must run on another node.
pub(crate) async fn pin(client: &Client, jobs: &mut [DesiredJob]) -> Result<(), CliError> {
    if jobs.iter().all(|one| one.local.is_none()) {
        return Ok(());
    }
    let me = match client.target() {
        // A daemon reached over TCP may be on another machine.
        Target::Tcp { .. } => None,
        Target::Unix(_) => {
            let nodes = client.nodes().await?.items.into_iter();
            let mut me = nodes.filter(|node| node.is_self);
            me.next().map(|node| node.name)
        }
    };
    let homes = client.volumes().await?.items;
    let errors: Vec<_> = jobs
        .iter_mut()
        .filter_map(|one| pin_job(one, me.as_deref(), &homes).err())
        .collect();
    match errors.is_empty() {
        true => Ok(()),
        false => Err(CliError::Usage(errors.join("\n"))),
    }
}

/// Pins a job to the node `me` if it mounts a local directory. The error is a message for the user.
fn pin_job(one: &mut DesiredJob, me: Option<&str>, homes: &[VolumeView]) -> Result<(), String> {
    let Some((line, path)) = &one.local else {
        return Ok(());
    };
    let (project, name) = one.key();
    let prefix = format!("{project}/{name}:host:");
    let refuse = |problem: String| {
        Err(format!(
            "{line}: `{path}` is a path on this machine, but {problem}"
        ))
    };
    let alternative = "or use a named volume or an absolute path";
    let Some(me) = me else {
        return refuse(format!(
            "the daemon may be on another one; omit --api, {alternative}"
        ));
    };
    let elsewhere = homes
        .iter()
        .find(|home| home.name.starts_with(&prefix) && home.node.label() != me);
    match (place(&one.job), elsewhere) {
        (Some(node), _) if node == me => Ok(()),
        (Some(node), _) => refuse(format!(
            "`{name}` must run on {node}; run the command there, {alternative}"
        )),
        (None, _) if one.once_per_node || one.job.on.is_some() => refuse(format!(
            "`{name}` runs on each node; use `configs`, {alternative}"
        )),
        (None, Some(home)) => refuse(format!(
            "`{name}` has its data on {}; run the command there, or copy the data here and add `--on {me}`",
            home.node.label()
        )),
        (None, None) => {
            one.job.add_constraints(Some(format!("name={me}")));
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_api::{JobRequest, NodeRef};

    use super::*;

    #[test]
    fn a_job_with_a_local_mount_is_pinned_to_this_node_unless_it_belongs_elsewhere() {
        let mut job = JobRequest::new([""; 0]);
        (job.project, job.name) = (Some("shop".into()), Some("db".into()));
        let mut one = DesiredJob::alone(job);
        assert_eq!(pin_job(&mut one, Some("attic"), &[]), Ok(()));
        assert_eq!(place(&one.job), None);
        one.local = Some(("a.yml:7".into(), "./data".into()));
        let homes = [VolumeView {
            name: "shop/db:host:/srv/shop/data".into(),
            node: NodeRef {
                id: "a".into(),
                name: "attic".into(),
            },
            node_state: None,
        }];
        let text = pin_job(&mut one, Some("cellar"), &homes).expect_err("its data is elsewhere");
        assert!(
            text.starts_with("a.yml:7: ") && text.contains("its data on attic"),
            "{text}"
        );
        let text = pin_job(&mut one, None, &[]).expect_err("the daemon may be remote");
        assert!(text.contains("omit --api"), "{text}");
        for _ in 0..2 {
            assert_eq!(pin_job(&mut one, Some("attic"), &homes), Ok(()));
            assert_eq!(one.job.constraints, ["name=attic"]);
        }
        assert!(pin_job(&mut one, Some("cellar"), &[]).is_err());
    }
}
