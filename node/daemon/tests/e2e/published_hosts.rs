//! A published host belongs to one project.

use serde_json::json;
use starling_api::{Client, ClientError, Declaration, DeployRequest, JobRequest, codes};

use crate::sharing::words;
use crate::users::{deployer, is_forbidden, job, world};
use crate::world::{SOON, World, until};

fn publishing(project: &str, name: &str, route: &str) -> JobRequest {
    let routes = json!([{"publish": format!("{route}=8080")}]);
    job(json!({"project": project, "name": name, "routes": routes}))
}

/// Adds a deployer of `project`, and returns its client of one node.
async fn deployer_at(world: &World, at: usize, project: &str, hosts: &str) -> Client {
    let flags = format!("{project} --project {project} --host {hosts}");
    let (token, _) = deployer(world, &flags).await;
    let address = world.client(at).page().await.unwrap().address;
    let client = Client::tls(token.parse().unwrap(), Some(address), |_| {});
    until("the node knows the user", SOON, async || {
        client.jobs().await.map_err(|error| error.to_string())
    })
    .await;
    client
}

#[track_caller]
fn needs_node<T: std::fmt::Debug>(result: Result<T, ClientError>, node: &str) {
    let error = result.unwrap_err();
    let is_unavailable = error.api().is_some_and(|it| it.code == codes::UNAVAILABLE);
    assert!(
        is_unavailable && error.to_string().contains(node),
        "{error}"
    );
}

#[tokio::test]
async fn a_host_belongs_to_one_project_unless_an_admin_shares_it() {
    let world = world(1).await;
    let admin = world.client(0);
    let (_, shop) = deployer(&world, "shop --project shop --host *.example.org --host *").await;
    let (_, bank) = deployer(&world, "bank --project bank --host *.example.org").await;
    let (_, blog) = deployer(&world, "blog --project blog --host bank.example.org").await;
    // No task of this job ever becomes ready.
    bank.submit(&publishing("bank", "web", "bank.example.org"))
        .await
        .unwrap();
    bank.submit(&publishing("bank", "users", "*.users.example.org/home"))
        .await
        .unwrap();
    for route in [
        "bank.example.org/login",
        "BANK.Example.org",
        "*.example.org/x",
        "*/x",
        "a.users.example.org",
    ] {
        is_forbidden(
            shop.submit(&publishing("shop", "web", route)).await,
            "project `bank` publishes",
        );
    }
    let text = "project = 'shop'\nname = 'a'\ncommand = ['true']\nrestart = 'always'\npublish = 'bank.example.org/a=80'";
    is_forbidden(
        shop.plan(&DeployRequest::new(text)).await,
        "--host bank.example.org",
    );

    // A host is free when its jobs have finished, and a stopped job cannot take it back.
    let old = shop
        .submit(&publishing("shop", "old", "old.example.org"))
        .await
        .unwrap()
        .job;
    is_forbidden(
        bank.submit(&publishing("bank", "new", "old.example.org"))
            .await,
        "project `shop`",
    );
    shop.stop_job(&old).await.unwrap();
    world.over(0, &old).await;
    bank.submit(&publishing("bank", "new", "old.example.org"))
        .await
        .unwrap();
    is_forbidden(shop.start_job(&old).await, "project `bank`");

    blog.submit(&publishing("blog", "web", "bank.example.org/blog"))
        .await
        .unwrap();
    admin
        .submit(&publishing("shop", "web", "bank.example.org/shop"))
        .await
        .unwrap();
    shop.submit(&publishing("shop", "cart", "bank.example.org/cart"))
        .await
        .unwrap();
    bank.submit(&publishing("bank", "api", "bank.example.org/api"))
        .await
        .unwrap();
}

#[tokio::test]
async fn one_of_two_projects_gets_a_host_that_both_publish_at_once() {
    let world = world(2).await;
    let shop = deployer_at(&world, 0, "shop", "*.example.org").await;
    for (at, project) in ["bank", "blog"].into_iter().enumerate() {
        let rival = deployer_at(&world, at, project, "*.example.org").await;
        for round in 0..6 {
            let name = format!("{project}{round}");
            let host = format!("{name}.example.org");
            let publish = async |client: &Client, project: &str| {
                let job = publishing(project, &name, &host);
                if round % 2 == 0 {
                    return client.submit(&job).await.map(drop);
                }
                let mut declaration = Declaration::default();
                declaration.jobs.push(job);
                client.declare(project, &declaration).await.map(drop)
            };
            match tokio::join!(publish(&shop, "shop"), publish(&rival, project)) {
                (Ok(()), refused) => is_forbidden(refused, "project `shop` publishes"),
                (refused, accepted) => {
                    accepted.unwrap();
                    is_forbidden(refused, &format!("project `{project}` publishes"));
                }
            }
        }
    }
}

#[tokio::test]
async fn a_deployer_takes_no_host_while_all_owners_of_a_job_may_be_silent() {
    let mut world = world(4).await;
    let shop = deployer_at(&world, 0, "shop", "*.org").await;
    for at in [1, 2] {
        world.fleet.kill(at, false);
    }
    let (first, second) = (
        publishing("shop", "a", "a.org"),
        publishing("shop", "b", "b.org"),
    );
    shop.submit(&first).await.unwrap();
    world.fleet.kill(3, false);
    needs_node(shop.submit(&second).await, "node-3");
}

#[tokio::test]
async fn status_reports_a_name_that_a_deployers_project_shares_with_another() {
    let world = world(1).await;
    let admin = world.client(0);
    deployer(&world, "shop --project shop --host *.org").await;
    for (project, name, route) in [
        ("shop", "web", "shop.org"),
        ("shop", "canary", "shop.org"),
        ("blog", "web", "shop.org/blog"),
        ("blue", "web", "admins.org"),
        ("green", "web", "admins.org"),
    ] {
        admin
            .submit(&publishing(project, name, route))
            .await
            .unwrap();
    }
    let status = world.cli(0, &["status", "--json"]).await.out;
    assert!(!status.contains("share the requests"), "{status}");
    admin
        .submit(&publishing("bank", "web", "shop.org"))
        .await
        .unwrap();
    let status = world.cli(0, &["status", "--json"]).await.out;
    let text = "share the requests for shop.org (bank/web, shop/canary, shop/web)";
    assert!(status.contains(text), "{status}");
}

#[tokio::test]
async fn a_deployer_takes_no_host_that_the_other_side_of_a_partition_could_take() {
    let mut world = world(2).await;
    let shop = deployer_at(&world, 0, "shop", "*.org --host own.example.org").await;
    let _bank = deployer_at(&world, 0, "bank", "*.example.org").await;
    let publish =
        async |name: &str, route: &str| shop.submit(&publishing("shop", name, route)).await;
    publish("old", "old.example.org").await.unwrap();
    world.fleet.kill(1, false);
    needs_node(publish("new", "new.example.org").await, "node-1");
    // It has the first host already, an admin has granted the second, and no other deployer may publish the third.
    publish("path", "old.example.org/path").await.unwrap();
    publish("own", "own.example.org").await.unwrap();
    publish("alone", "alone.org").await.unwrap();
    world.cli(0, &words("expel node-1")).await.ok();
    publish("new", "new.example.org").await.unwrap();
}

#[tokio::test]
async fn a_deployer_needs_a_range_for_a_floating_address() {
    let world = world(1).await;
    let (_, shop) = deployer(&world, "shop --project shop").await;
    // No node meets the constraint, so this machine never gets the address.
    let dns = |address| {
        job(
            json!({"project": "shop", "restart": "always", "address": address, "constraints": ["os=none"]}),
        )
    };
    is_forbidden(shop.submit(&dns("203.0.113.9")).await, "--addresses");
    for line in [
        "project set shop --addresses 203.0.113.8/29",
        "project set shop --weight 2",
    ] {
        assert!(
            world
                .cli(0, &words(line))
                .await
                .ok()
                .contains("203.0.113.8/29")
        );
    }
    let unplaceable = shop.submit(&dns("203.0.113.9")).await.unwrap_err();
    assert_eq!(unplaceable.api().unwrap().code, codes::IMPOSSIBLE);
    is_forbidden(shop.submit(&dns("203.0.113.16")).await, "--addresses");
    world
        .cli(0, &words("project set shop --addresses none"))
        .await
        .ok();
    is_forbidden(shop.submit(&dns("203.0.113.9")).await, "--addresses");
    world.end().await;
}
