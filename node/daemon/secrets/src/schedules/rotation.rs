//! Admins that are on at different times change one secret.

use std::time::Duration;

use starling_schedules::Cluster;

use super::{CAPABILITY, latest, set, settle, start, stored, warnings};

#[test]
fn the_later_rotation_wins_and_is_reported_until_the_secret_is_set_again() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(seed, &[CAPABILITY], start);
        let (one, other) = (cluster.admins[0], cluster.admins[1]);
        let (first, _) = cluster.run(one, |it| set(it, "db", 1)).unwrap();
        // Storing the first value again is also a rotation.
        let last = if seed % 2 == 0 && stored(&cluster)[&first].contains(&other) {
            1
        } else {
            4
        };
        let mut later = None;
        for (node, values) in [(one, &[2, 3][..]), (other, &[last])] {
            cluster
                .world
                .nodes()
                .into_iter()
                .for_each(|it| cluster.crash(it, false));
            cluster.run_for(Duration::from_secs(2));
            cluster.boot(node);
            for &value in values {
                later = cluster
                    .run(node, move |it| set(it, "db", value))
                    .map(|it| it.0);
            }
        }
        (0..4).for_each(|_| cluster.fault());
        settle(&mut cluster);
        for node in cluster.admins.clone() {
            assert_eq!(latest(&mut cluster, node, "db"), later, "seed {seed}");
        }
        let text = warnings(&mut cluster, one);
        assert!(
            text.contains("the secret db was changed on nodes"),
            "{text}"
        );
        let confirmed = cluster.run(one, move |it| set(it, "db", last));
        assert_eq!(confirmed.map(|it| it.0), later);
        assert!(!warnings(&mut cluster, other).contains("was changed"));
    }
}
