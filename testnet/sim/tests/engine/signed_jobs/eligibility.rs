//! A worker gets only the jobs that it could run, and a job runs only where its secrets and its project allow.

use starling_engine::declared::{Apply, Change};
use starling_engine::trust::ungranted;
use starling_engine::{CommandError, Input};
use starling_placement::Capability;
use starling_wire::Restart;
use starling_wire::labels::ISOLATION;
use starling_wire::trust::{Invite, InviteProof};

use super::*;

fn set_label(world: &mut World, node: NodeId, key: &str, value: &str) {
    let fixed = &mut world.machines.get_mut(&node).unwrap().fixed;
    fixed.labels.insert(key.to_owned(), value.to_owned());
    let mut fixed = world.engine(node).unwrap().gossip().my_fixed().clone();
    fixed.labels.insert(key.to_owned(), value.to_owned());
    world.input(node, Input::Fixed(fixed));
    world.run_for(3 * SECOND);
}

fn grant_label(world: &mut World, admin: NodeId, node: NodeId, key: &str, value: &str) {
    let (role, labels) = (
        NodeRole::Worker,
        [(key.to_owned(), value.to_owned())].into(),
    );
    world
        .trust(
            admin,
            TrustCommand::Append(Action::Grant { node, role, labels }),
        )
        .unwrap();
}

fn with_secret(constraint: &str) -> JobSpec {
    let mut spec = plain_service(1);
    spec.secrets.push("db@1-00000007".parse().unwrap());
    spec.constraints.push(constraint.parse().unwrap());
    spec
}

/// Fails the test if a record, a claim or a prefetch with the variable `MARKER` is sent to the node.
fn watch(world: &mut World, node: NodeId) {
    world.loses = Some(Box::new(move |_, to, message| {
        let bytes = starling_wire::encode_frame(message);
        assert!(
            to != node || !bytes.windows(6).any(|it| it == b"MARKER"),
            "{message:?}"
        );
        false
    }));
}

/// The text of `why`.
fn reason(world: &World, job: JobId) -> String {
    let job = world.job(world.actor(job).unwrap(), job).unwrap();
    job.waits.clone().unwrap().1
}

fn marked(mut spec: JobSpec) -> JobSpec {
    spec.env.insert("MARKER".into(), "1".into());
    spec
}

#[test]
fn an_excluded_worker_gets_nothing_while_admins_fail_drain_and_update() {
    for (admins, partition) in [
        (1, Partition::Keep),
        (3, Partition::Keep),
        (1, Partition::Stop),
        (2, Partition::Stop),
    ] {
        let (mut world, nodes) = locked(admins, 2);
        let (home, remote) = (nodes[admins], nodes[admins + 1]);
        watch(&mut world, remote);
        let mut spec = marked(only_on(plain_service(1), 0..=admins));
        (spec.project, spec.name, spec.partition) = ("home".into(), "db".into(), partition);
        let job = start(&mut world, nodes[0], spec.clone());
        assert_eq!(owners(&world, job).contains(&home), admins < 3);
        spec.replaces = Some(job);
        spec.env.insert("VERSION".into(), "2".into());
        world.submit(nodes[0], spec).unwrap();
        world.run_for(MINUTE);
        let (on, deadline) = (true, None);
        ask(&mut world, nodes[0], Command::Drain { on, deadline }).unwrap();
        for admin in &nodes[..admins] {
            world.run_for(2 * MINUTE);
            world.lose(*admin);
        }
        world.run_for(2 * MINUTE);
        assert_eq!(world.engine(remote).unwrap().jobs().count(), 0);
    }
}

#[test]
fn an_update_that_excludes_an_owner_does_not_reach_it() {
    for partition in [Partition::Keep, Partition::Stop] {
        let (mut world, nodes) = locked(1, 2);
        let mut spec = plain_service(1);
        spec.partition = partition;
        let job = start(&mut world, nodes[0], spec.clone());
        assert!(owners(&world, job).contains(&nodes[2]));
        watch(&mut world, nodes[2]);
        spec.replaces = Some(job);
        match (
            partition,
            world.submit(nodes[0], marked(only_on(spec, [0, 1]))),
        ) {
            (Partition::Keep, Ok(next)) => {
                assert!(world.run_until(2 * MINUTE, |it| running(it, job).is_empty()
                    && running(it, next).len() == 1));
            }
            (Partition::Stop, Err(CommandError::Spec(error))) => {
                assert_eq!(error.field, "constraints")
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_declaration_that_excludes_a_grantor_is_refused() {
    let (mut world, nodes) = locked(1, 2);
    let mut spec = plain_service(1);
    (spec.project, spec.name, spec.partition) = ("home".into(), "db".into(), Partition::Stop);
    let job = start(&mut world, nodes[0], spec.clone());
    assert!(owners(&world, job).contains(&nodes[2]));
    let apply = Apply {
        project: "home".into(),
        jobs: vec![only_on(spec, [0, 1])],
        ..Apply::default()
    };
    let request = world.declare(nodes[0], Change::Apply(apply));
    assert!(world.run_until(MINUTE, |it| it.replies.contains_key(&request)));
    let reply = &world.replies[&request];
    assert!(
        matches!(reply, Err(CommandError::Spec(it)) if it.field == "constraints"),
        "{reply:?}"
    );
}

#[test]
fn a_demoted_admin_loses_the_jobs_that_exclude_it() {
    let (mut world, nodes) = locked(2, 0);
    let jobs = [0, 1].map(|at| start(&mut world, nodes[at], only_on(plain_service(1), [0])));
    grant(&mut world, nodes[0], nodes[1], NodeRole::Worker);
    world.run_for(MINUTE);
    for job in jobs {
        assert_eq!(
            (owners(&world, job), starts(&world, job)),
            (vec![nodes[0]], vec![1])
        );
    }
    assert_eq!(world.engine(nodes[1]).unwrap().jobs().count(), 0);
}

#[test]
fn a_job_with_a_secret_waits_for_a_worker_with_a_grant() {
    let (mut world, nodes) = locked(1, 3);
    let Capability { label, value, .. } = Capability::SECRETS;
    for node in &nodes {
        set_label(&mut world, *node, label, value);
    }
    // The absence of a label proves nothing.
    let job = world.submit(nodes[0], with_secret("at!=0")).unwrap();
    world.run_for(MINUTE);
    assert_eq!(
        (running(&world, job), owners(&world, job)),
        (vec![], vec![nodes[0]])
    );
    assert!(reason(&world, job).contains("`at!=0`"));
    grant_label(&mut world, nodes[0], nodes[2], "at", "2");
    world.run_for(2 * SECOND);
    assert_eq!(
        (running(&world, job), starts(&world, job)),
        (vec![nodes[2]], vec![1])
    );
    world.run_for(20 * SECOND);
    assert_eq!(owners(&world, job), [nodes[0], nodes[2]]);
}

#[test]
fn a_name_belongs_to_the_earliest_member_that_was_not_removed() {
    let (mut world, nodes) = locked(2, 0);
    let (admin, founder, impostor) = (nodes[1], nodes[0], NodeId([9; 32]));
    let name = world.machines[&founder].fixed.name.clone();
    let (spec, token) = (with_secret(&format!("name={name}")), NodeId([1; 32]));
    let invite = Action::Invite(Invite::new(token.into(), NodeRole::Worker));
    world.trust(admin, TrustCommand::Append(invite)).unwrap();
    let genesis = world.engine(admin).unwrap().roster().genesis().unwrap();
    let proof = InviteProof::sign(&world.signer(token), genesis, impostor.into());
    world
        .trust(admin, TrustCommand::Admit { proof, name })
        .unwrap();
    let have_it = |world: &World| {
        let gossip = world.engine(admin).unwrap().gossip();
        [founder, impostor].map(|node| ungranted(gossip, &node, &spec).is_none())
    };
    assert_eq!(have_it(&world), [true, false]);
    grant(&mut world, admin, founder, NodeRole::Worker);
    world.lose(founder);
    world.run_for(MINUTE);
    assert_eq!(have_it(&world), [true, false]);
    ask(
        &mut world,
        admin,
        Command::RemoveNode {
            node: founder,
            force: false,
        },
    )
    .unwrap();
    assert!(have_it(&world)[1]);
}

#[test]
fn an_isolated_project_runs_only_on_nodes_that_can_isolate_it() {
    let (mut world, nodes) = locked(3, 0);
    let isolation = world.engine(nodes[0]).unwrap().roster().isolation("shop");
    world
        .trust(nodes[0], TrustCommand::Append(isolation))
        .unwrap();
    set_label(&mut world, nodes[1], ISOLATION, "containers");
    let mut spec = plain_service(2);
    spec.project = "shop".into();
    let (mut with_user, mut gang) = (spec.clone(), spec.clone());
    with_user.user = Some("nobody".into());
    (gang.restart, gang.attempts, gang.update, gang.sharing.gang) = (Restart::Never, 1, None, true);
    for (refused, field) in [(with_user, "user"), (gang, "gang")] {
        let error = world.submit(nodes[0], refused).unwrap_err();
        assert!(
            matches!(&error, CommandError::Spec(it) if it.field == field && it.problem.contains("isolated")),
            "{error}"
        );
    }
    let job = world.submit(nodes[0], spec).unwrap();
    world.run_for(MINUTE);
    assert_eq!(running(&world, job), []);
    assert!(reason(&world, job).contains("a node that can isolate project shop"));
    set_label(&mut world, nodes[2], ISOLATION, "processes");
    assert!(world.run_until(MINUTE, |it| running(it, job) == [nodes[2]; 2]));
}
