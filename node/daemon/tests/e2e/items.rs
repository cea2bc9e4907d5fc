//! Batch jobs with one item per task.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use starling_api::{JobDetail, NodeState};
use starling_content::digest;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::world::{SOON, World, finish, start, temp_dir};

const GUIDE: &str = include_str!("../../../../docs/batch/batch.md");

/// Starts a script in `dir`, in which `starling` talks to a member.
pub(crate) fn script(world: &World, at: usize, dir: &Path, script: &str) -> Child {
    let bin = Path::new(env!("CARGO_BIN_EXE_starling")).parent().unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(dir);
    start(
        command
            .env("PATH", path)
            .env("STARLING_DATA_DIR", &world.member(at).dir),
    )
}

/// The hashes of the files in a directory, by name.
fn hashes(dir: &Path) -> BTreeMap<String, String> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let entries = entries.map(|entry| {
        let hash = digest(&fs::read(entry.path()).unwrap()).short();
        (entry.file_name().into_string().unwrap(), hash)
    });
    entries.collect()
}

#[tokio::test]
async fn the_examples_of_the_batch_guide_work() {
    let world = World::of(1).await;
    let dir = temp_dir();
    let mut messages = String::new();
    for block in GUIDE.split("<!-- run -->\n```sh\n").skip(1) {
        let block = block.split_once("```").unwrap().0;
        let output = finish(script(&world, 0, dir.path(), block)).await;
        assert_eq!(output.code, 0, "{block}: {output:#?}");
        messages += &output.err;
    }
    let words = fs::read_to_string(dir.path().join("counted/three and four.words"));
    assert_eq!(words.unwrap().trim(), "3");
    assert_eq!(hashes(&dir.path().join("compressed/texts")).len(), 3);
    assert!(
        messages.contains("(`3`)") && messages.contains("starling retry"),
        "{messages}"
    );
    world.end().await;
}

#[tokio::test]
async fn batch_jobs_work_in_a_pipe() {
    let world = World::of(2).await;
    let dir = temp_dir();
    let run = async |text: &str| finish(script(&world, 0, dir.path(), text)).await;
    assert_eq!(
        run(r"printf 'b\na\n' | starling run --on node-1 --stdin --wait -- sort")
            .await
            .ok(),
        "a\nb\n"
    );
    assert_eq!(
        run("echo in | starling run --stdin --count 2 --print -- cat")
            .await
            .ok(),
        "in\nin\n"
    );

    // The first item finishes last, and only in its second attempt.
    let ordered = r#"seq 0 11 | starling run --each-line - --print --restart on-failure -- sh -c '
        echo $1; touch "$0/$1.done"
        [ $1 != 0 ] || { until [ -e "$0/11.done" ]; do sleep 0.05; done; ! mkdir "$0/once" 2>/dev/null; }' "$PWD" {}"#;
    assert_eq!(
        run(ordered).await.ok(),
        String::from_iter((0..12).map(|it| format!("{it}\n")))
    );
    let null =
        r"printf 'a\nb\0 \0c\0' | starling run --each-line - --null --print -- printf '<%s>' {}";
    assert_eq!(run(null).await.ok(), "<a\nb>< ><c>");
    let failed = run("starling run --array 1-3 --print -- sh -c 'echo $0; test $0 != 2' {}").await;
    assert_eq!((&*failed.out, failed.code), ("1\n2\n3\n", 1));

    let closed =
        "starling run --name endless --array 1-500 --max-parallel 1 --print -- echo {} | head -n 1";
    assert_eq!(run(closed).await.ok(), "1\n");
    assert!(world.over(0, "endless").await.summary.stopped > 0);

    let nothing = "mkdir p; touch p/a.jpg p/b.png; starling run --each-file 'p/*.{jpg,png}' --collect '*.gz' -- gzip {}";
    let nothing = run(nothing).await;
    assert!(
        nothing.err.contains("from 2 tasks") && nothing.err.contains("had p/a.jpg.gz"),
        "{nothing:?}"
    );

    let jobs = world.client(0).jobs().await.unwrap().items.len();
    let code =
        run("touch 'p/c; echo x'; starling run --each-file 'p/*' --wait -- sh -c 'echo {}'").await;
    assert!(code.fails(1).contains("`p/c; echo x` as code"));
    assert_eq!(world.client(0).jobs().await.unwrap().items.len(), jobs);
    world.end().await;
}

#[tokio::test]
async fn print_names_the_item_whose_output_is_incomplete() {
    let world = World::with(1, &["--output-limit", "64KiB"]).await;
    let dir = temp_dir();
    let text = r"printf '3\n99999\n' | starling run --each-line - --print -- seq {}";
    let printed = finish(script(&world, 0, dir.path(), text)).await;
    assert!(printed.out.starts_with("1\n2\n3\n") && printed.out.ends_with("\n99999\n"));
    let error = printed.err;
    assert!(error.contains("(`99999`) is incomplete"), "{error}");
    assert!(!error.contains("(`3`)") && printed.code == 1, "{error}");
    world.end().await;
}

#[tokio::test]
async fn commands_take_a_project_or_several_jobs() {
    let world = World::of(1).await;
    let dir = temp_dir();
    let run = async |text: &str| finish(script(&world, 0, dir.path(), text)).await;
    let job = |name| {
        format!(
            "[[job]]\nname = '{name}'\nrestart = 'always'\non = 'node-0'\nupdate.watch = '10ms'\ncommand = ['sh', '-c', 'echo {name} $STARLING_JOB; exec sleep 1000']\n"
        )
    };
    fs::write(
        dir.path().join("shop.toml"),
        format!("project = 'shop'\n{}{}", job("db"), job("web")),
    )
    .unwrap();
    run("starling apply shop.toml; starling restart shop")
        .await
        .ok();
    let lines = async |text| Vec::from_iter(run(text).await.ok().lines().map(str::to_owned));
    let current = lines("starling logs shop").await;
    assert!(
        matches!(&current[..], [db, web] if db.starts_with("db.0 | db ") && web.starts_with("web.0 | web ")),
        "{current:?}"
    );
    let both = lines("starling logs --since 1h web").await;
    assert!(
        matches!(&both[..], [old, new] if old != new && current[1].ends_with(new)),
        "{both:?}"
    );
    assert_eq!(lines("starling logs --since 1h shop").await.len(), 4);
    assert_eq!(
        run("starling status shop")
            .await
            .ok()
            .matches("healthy")
            .count(),
        2
    );
    assert_eq!(
        run("starling status web --json").await.json()["jobs"][0]["name"],
        "web"
    );
    assert!(
        run("starling stop shop")
            .await
            .fails(1)
            .contains("starling down shop")
    );
    let inspected = run("starling inspect shop").await.fails(1);
    assert!(inspected.contains("starling status shop"), "{inspected}");
    assert_eq!(lines("starling ps shop").await.len(), 3);

    let mut following = script(&world, 0, dir.path(), "exec starling logs -f shop");
    let mut followed = BufReader::new(following.stdout.take().unwrap()).lines();
    let mut next = async || {
        tokio::time::timeout(SOON, followed.next_line())
            .await
            .unwrap()
            .unwrap()
    };
    assert!(next().await.is_some() && next().await.is_some());
    let version = run("starling restart web").await.ok();
    assert_eq!(
        next().await.unwrap(),
        format!("web.0 | web {}", version.trim())
    );
    run("starling scale db 2").await.ok();
    assert!(next().await.unwrap().starts_with("db.1 | db "));
    let stopped = run("starling stop db none web").await;
    assert_eq!(
        (stopped.out.lines().count(), stopped.code),
        (2, 1),
        "{stopped:?}"
    );
    assert_eq!(next().await, None);
    world.end().await;
}

#[tokio::test]
async fn a_host_fetches_only_the_files_of_its_tasks_and_a_retry_needs_no_submitter() {
    let mut world = World::of(3).await;
    let dir = temp_dir();
    let names = ["-rf", "a \"b\" '$(c)'", "new\nline", "{} {name}", "z"];
    for (at, name) in names.iter().enumerate() {
        fs::write(
            dir.path().join(format!("{name}.in")),
            at.to_string().repeat(400_000),
        )
        .unwrap();
    }
    let run = r#"starling run --name cut --each-file '*.in' --collect '*.out' --max-failures 1 --max-parallel 1 \
        --constraint 'name in (node-0, node-3)' \
        -- sh -c 'test -e "$0" && test ./*.in -ef "$1" && head -c 3 "$1" >"$2"' "$PWD/gate" {} {name}.out"#;
    let failed = finish(script(&world, 0, dir.path(), run)).await.fails(1);
    assert!(failed.contains("(`-rf.in`)"), "{failed}");

    // The cache of the next host is too small for all files.
    let config = crate::needs::configuration(world.root());
    world
        .fleet
        .set_flags(&["--config", &config, "--content-cache", "1MiB"]);
    world.fleet.add().await.unwrap();
    world.formed(4).await;
    world.fleet.kill(0, false);
    fs::write(dir.path().join("gate"), "").unwrap();
    world
        .node_when(1, "node-0", SOON, |node| node.state == NodeState::Dead)
        .await;
    let retry = "starling retry cut; starling wait cut; starling collect cut --into out";
    finish(script(&world, 1, dir.path(), retry)).await.ok();
    for (at, name) in names.iter().enumerate() {
        let result = fs::read_to_string(dir.path().join(format!("out/{name}.out")));
        assert_eq!(result.unwrap(), at.to_string().repeat(3));
    }
    world.boot(0).await;
    world.end().await;
}

/// The bytes that a member's daemon, its runner and its finished tasks have written to files.
fn written(world: &World, at: usize) -> u64 {
    let member = world.member(at);
    let of = |pid: u32| {
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
        let bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "));
        bytes.unwrap().parse::<u64>().unwrap()
    };
    member
        .pid()
        .into_iter()
        .chain(member.runner())
        .map(of)
        .sum()
}

#[tokio::test]
#[ignore = "writes 2 GB"]
async fn five_hundred_files_are_converted_despite_a_lost_node_and_failed_tasks() {
    const FILES: u64 = 500;
    const SIZE: u64 = 512 << 10;
    let mut world = World::of(3).await;
    let dir = temp_dir();
    let prepare = format!(
        r#"mkdir in local tools; head -c 10000000 /dev/urandom >tools/table
        echo 'case $1 in in/*[05]0.raw) test -e "$3";; esac && tr a-z A-Z <"$1" >"$2"' >tools/convert
        for n in $(seq {FILES}); do
            head -c {SIZE} /dev/urandom >in/$n.raw; sh tools/convert in/$n.raw local/$n.out tools
        done"#
    );
    finish(script(&world, 0, dir.path(), &prepare)).await.ok();
    let before: u64 = (0..3).map(|at| written(&world, at)).sum();
    let run = r#"starling run --name convert --each-file 'in/*.raw' --file tools --collect '*.out' --into out --wait \
        --request cpu=0.5 -- sh tools/convert {} {name}.out "$PWD/gate""#;
    let run = tokio::spawn(finish(script(&world, 0, dir.path(), run)));
    let job = world.first_job(0).await;
    let has_results = |job: &JobDetail| {
        let done = job.tasks.iter().filter(|task| task.exit_code == Some(0));
        let mut nodes = done.filter_map(|task| task.node.as_ref());
        job.summary.succeeded >= 200 && nodes.any(|node| node.label() == "node-1")
    };
    assert!(
        !world
            .job_when(0, &job, has_results)
            .await
            .summary
            .state
            .is_over()
    );
    let of_killed = written(&world, 1);
    world.fleet.kill(1, false);
    let report = run.await.unwrap().fails(1);
    assert!(report.contains("490 succeeded, 10 failed"), "{report}");

    fs::write(dir.path().join("gate"), "").unwrap();
    let retry =
        "starling retry convert; starling wait convert; starling collect convert --into out";
    finish(script(&world, 0, dir.path(), retry)).await.ok();
    assert!(hashes(&dir.path().join("out")) == hashes(&dir.path().join("local")));

    let (input, output) = (FILES * SIZE + 10_000_000, FILES * SIZE);
    let by_nodes = of_killed + written(&world, 0) + written(&world, 2) - before;
    // Three owners store the input, and one stores each result. The client writes the output once.
    let counted = by_nodes + output - (3 * input + output);
    eprintln!("input {input}, output {output}, written by nodes {by_nodes}, counted {counted}");
    assert!(counted <= 3 * (input + output));
    world.boot(1).await;
    world.end().await;
}
