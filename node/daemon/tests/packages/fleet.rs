//! `nodes add` and `upgrade`.

use std::process::Command;

use crate::guest::{Guest, Lab};

/// Makes two later packages from the built one: `good`, whose programs state the next version, and `bad`, whose daemon crashes.
/// All three omit the simulator, which saves the guests' memory.
const REPACK: &str = r#"set -e
dpkg-deb -R starling_*.deb root && rm starling_*.deb root/usr/bin/starling-testnet
pack() { mkdir -p "$1" && dpkg-deb -Zgzip -z1 --build root "$1/starling_$2_amd64.deb" >/dev/null; }
pack . "$OLD"
LC_ALL=C sed -i "s/$(echo "$OLD" | sed 's/\./\\./g')/$NEW/g" root/usr/bin/* root/DEBIAN/control
pack good "$NEW"
printf '#!/bin/sh\ncase $1 in --version) echo starling %s;; up) kill -SEGV $$;; *) exec /usr/bin/starling "$@";; esac\n' "$NEW" >root/usr/bin/starling
pack bad "$NEW"
rm -r root"#;

fn tasks(guest: &mut Guest) -> String {
    guest.ok("pgrep -f 'demo-serve[r]'")
}

#[test]
#[ignore = "takes minutes in emulated machines"]
fn a_machine_is_added_over_ssh_and_all_are_upgraded_under_load() {
    let old = env!("CARGO_PKG_VERSION");
    let new = format!("{}9", &old[..old.len() - 1]);
    let repack = |home: &std::path::Path| {
        let mut shell = Command::new("sh");
        assert!(
            shell
                .args(["-c", REPACK])
                .envs([("OLD", old), ("NEW", &new)])
                .current_dir(home)
                .status()
                .unwrap()
                .success()
        );
    };
    let Some(lab) = Lab::with_files(repack) else {
        return;
    };
    let (mut one, mut two) = (lab.boot("one", 1), lab.boot("two", 2));
    one.ready();
    two.ready();
    let key = one.ok("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && echo 'StrictHostKeyChecking accept-new' >/root/.ssh/config && cat /root/.ssh/id_ed25519.pub");
    two.ok(&format!("rm -r /home/ann/*; mkdir /home/ann/.ssh && echo '{key}' >/home/ann/.ssh/authorized_keys && systemctl start ssh"));
    one.ok("apt-get install -q /home/ann/starling_*.deb && sed -i '1i ingress = true\\nacme = \"off\"' /etc/starling/config.toml && systemctl restart starling");
    one.until("starling nodes");
    assert!(
        one.ok("cd /home/ann && starling nodes add ann@10.0.0.2 && rm starling_*.deb")
            .contains("two is a member")
    );
    assert!(
        !one.ok("starling token ls --all").contains("valid")
            && two.ok("find /tmp -name token").is_empty()
    );
    assert!(
        one.ok("starling nodes label two ring=early")
            .contains("ring=early")
    );

    one.ok("cp /usr/bin/starling /tmp/server && scp -q /tmp/server ann@10.0.0.2:/tmp/ && cat >/tmp/web.toml <<'JOB'
project = 'shop'
name = 'web'
restart = 'always'
on = 'each-node'
command = ['/tmp/server', 'demo-server']
expose = ['auto']
publish = 'web.test'
JOB
starling apply -f /tmp/web.toml");
    one.until("curl -fs -o /dev/null -H 'Host: web.test' localhost");
    two.until("pgrep -f 'demo-serve[r]'");
    let before = [tasks(&mut one), tasks(&mut two)];
    one.ok("systemd-run --unit load sh -c 'while :; do curl -s -m 30 -o /dev/null -w \"%{http_code}\\n\" -H \"Host: web.test\" localhost >>/tmp/codes; sleep 0.2; done'");

    let upgrade = |guest: &mut Guest, package: &str, end: &str| {
        guest.ok(&format!(
            "starling upgrade --detach /home/ann/{package}/*.deb && rm -r /home/ann/{package}"
        ));
        let shown = (0..8).map(|_| guest.run(&format!("for _ in $(seq 20); do [ \"$(starling upgrade | grep -c '{end}')\" = 2 ] && exec starling upgrade; sleep 5; done; starling upgrade; false"), ""));
        shown
            .into_iter()
            .find(|it| it.code == 0)
            .expect("the upgrade ends")
            .text
    };
    let halted = upgrade(&mut one, "bad", "failed");
    assert!(
        halted.contains("did not keep running") && halted.contains("waiting"),
        "{halted}"
    );
    let trials = [&mut one, &mut two].map(|it| {
        it.run(
            "journalctl -o cat -u starling | grep -c 'trying the new version'",
            "",
        )
        .text
    });
    assert_eq!(
        trials
            .iter()
            .map(|it| it.trim().parse::<u32>().unwrap())
            .sum::<u32>(),
        1
    );
    assert_eq!(
        one.ok("starling nodes --json")
            .matches(&format!("\"{old}\""))
            .count(),
        2
    );
    assert_eq!([tasks(&mut one), tasks(&mut two)], before);

    upgrade(&mut one, "good", "done");
    for guest in [&mut one, &mut two] {
        guest.until("[ \"$(readlink /proc/$(systemctl show -p MainPID --value starling)/exe)\" = /usr/bin/starling ] && starling nodes");
        assert_eq!(
            guest.ok("dpkg-query -W -f '${Version} ${db:Status-Status}' starling"),
            format!("{new} installed")
        );
    }
    one.until(&format!(
        "[ $(starling nodes --json | grep -c '\"{new}\"') = 2 ]"
    ));
    assert_eq!([tasks(&mut one), tasks(&mut two)], before);
    let codes = one.ok("systemctl stop load; sort /tmp/codes | uniq -c");
    assert!(
        codes.lines().count() == 1 && codes.ends_with(" 200\n"),
        "{codes}"
    );
}
