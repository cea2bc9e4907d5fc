//! A browser uses a Compose stack that is spread over several machines, while those machines fail.

use super::names::{apply, machines, wait_until_ready};
use crate::browser::Browser;
use crate::partitions::wires;

/// Number of cluster machines. The first stores the data and runs the ingress. The client has an additional machine.
const MACHINES: usize = 4;
/// Maximum time without a response when a machine is killed, in seconds.
const MAX_OUTAGE_SECS: f64 = 2.0;

/// An ordinary Compose file without Starling-specific keys.
const STACK: &str = r#"
services:
  db:
    image: starling-e2e-own:1
    command: ["sh", "-c", "echo 42 >/data/value; exec nc -ll -p 5432 -e cat /data/value"]
    volumes: ["value:/data"]
    deploy: { placement: { constraints: ["node.hostname == node-0"] } }
    restart: always
  cache:
    image: starling-e2e-own:1
    command: nc -ll -p 6379 -e nc db 5432
    depends_on: [db]
    deploy: { replicas: 2, placement: { constraints: ["node.hostname != node-0"] } }
    restart: always
  web:
    image: starling-e2e-own:1
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin
        cat >/www/index.html <<'END'
        <!DOCTYPE html><title>shop</title><link rel="icon" href="data:,">
        <script>
          const answered = [];
          const ask = async () => {
            try {
              const answer = await fetch("/cgi-bin/value");
              if ((await answer.text()).trim() === "42") answered.push(performance.now() / 1000);
            } catch {}
            setTimeout(ask, 50);
          };
          ask();
        </script>
        END
        cat >/www/cgi-bin/value <<'END'
        #!/bin/sh
        printf 'Content-Type: text/plain\r\n\r\n'
        exec nc cache 6379 </dev/null
        END
        chmod +x /www/cgi-bin/value
        exec httpd -f -p 80 -h /www
    depends_on: [cache]
    deploy: { replicas: 2, placement: { constraints: ["node.hostname != node-0"] } }
    restart: always
    labels:
      traefik.http.routers.shop.rule: Host(`shop.example.com`)
      traefik.http.services.shop.loadbalancer.server.port: 80
volumes:
  value:
"#;

/// Starts a browser on its own machine, with the published name resolving to the first node.
fn browser(wires: &starling_fleet::network::TestNetwork) -> Browser {
    let rules = format!(
        "--host-resolver-rules=MAP shop.example.com {}",
        wires.host(0)
    );
    let open = || {
        wires.enter(MACHINES).unwrap();
        // Chromium would try HTTPS first, and there is no certificate.
        Browser::with(&[&rules, "--disable-features=HttpsUpgrades"])
    };
    // Entering a network namespace affects the whole thread, so use a separate one.
    std::thread::scope(|scope| scope.spawn(open).join().unwrap())
}

#[tokio::test]
#[ignore = "needs the machine to itself for most of a minute"]
async fn clients_hardly_notice_that_a_machine_fails() {
    if !Browser::is_installed() {
        return;
    }
    let Some(wires) = wires(MACHINES + 1) else {
        return;
    };
    let ingress = ["--ingress", "--acme", "off"];
    let Some((mut world, runtimes)) = machines(&wires, MACHINES, &ingress).await else {
        return;
    };
    let output = apply(&world, STACK).await;
    assert_eq!(output.err, "", "{output:?}");
    output.ok();
    wait_until_ready(&world).await;
    let mut browser = browser(&wires);
    browser.go("http://shop.example.com/");
    browser.until("document.title === 'shop' && answered.length > 20");
    for (victim, runtime) in runtimes.iter().enumerate().skip(1) {
        browser.eval("answered.splice(0, answered.length - 1)");
        world.fleet.kill(victim, false);
        runtime.lose_containers();
        wait_until_ready(&world).await;
        // Require a recent response, so that an ongoing outage is not missed.
        browser.until("answered.length > 100 && answered.at(-1) > performance.now() / 1000 - 0.5");
        let longest = "Math.max(...answered.slice(1).map((at, i) => at - answered[i]))";
        let longest = browser.eval(longest).as_f64().unwrap();
        eprintln!("node-{victim} was killed: {longest:.2} s without an answer");
        assert!(longest < MAX_OUTAGE_SECS, "{longest} s without an answer");
        world.boot(victim).await;
        world.formed(MACHINES).await;
    }
    world.end().await;
}
