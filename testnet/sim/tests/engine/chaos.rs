//! Runs many seeds of each fault profile. No acknowledged job may be lost, no capacity reserved twice, and no
//! at-most-once task duplicated. After the faults end, all owners must agree on each job's result.

use crate::seeds::seeds;
use starling_sim::fuzz::{FaultProfile, play};

fn run(seed: u64, weather: FaultProfile) {
    if let Err(problem) = play(seed, weather, None) {
        panic!("{problem}");
    }
}

#[test]
fn jobs_finish_despite_crashes_and_partitions() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Stormy));
}

#[test]
fn jobs_finish_despite_a_destroyed_machine() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Lethal));
}

#[test]
fn results_are_announced_once_despite_a_destroyed_machine() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Clear));
}

#[test]
fn at_most_once_tasks_are_never_duplicated() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Leased));
}

#[test]
fn jobs_finish_despite_mixed_faults() {
    seeds(40).for_each(|seed| run(seed, FaultProfile::Wild));
}

#[test]
fn a_healthy_instance_survives_the_failure_of_its_duplicate() {
    seeds(200).for_each(|seed| run(seed, FaultProfile::Split));
}

#[test]
fn jobs_finish_despite_a_destroyed_rack() {
    seeds(40).for_each(|seed| run(seed, FaultProfile::Racked));
}

#[test]
fn jobs_finish_despite_runner_deaths_and_power_loss() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Orphaned));
}

#[test]
fn jobs_finish_despite_disk_failures() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Worn));
}

#[test]
fn retries_pools_and_offers_work_despite_faults() {
    seeds(15).for_each(|seed| run(seed, FaultProfile::Batch));
}

#[test]
fn locked_clusters_survive_the_faults_of_other_profiles() {
    seeds(32).for_each(|seed| run(seed, FaultProfile::Locked));
}

#[test]
fn a_dishonest_worker_changes_only_its_own_jobs() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Dishonest));
}

/// An owner placed or adopted the spare task of a job with offers, and the job finished with it.
#[test]
fn a_job_with_offers_outlives_its_launches() {
    for seed in [230, 935] {
        run(seed, FaultProfile::Batch);
    }
}

/// An owner restarted before it had sent its retry to the others, and replaced owners kept the earlier failure.
#[test]
fn a_retry_reaches_all_owners() {
    for seed in [1206, 2174, 2904] {
        run(seed, FaultProfile::Batch);
    }
}

#[test]
fn projects_share_a_full_cluster_despite_faults() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Shared));
}

#[test]
fn services_are_sized_despite_faults() {
    seeds(40).for_each(|seed| run(seed, FaultProfile::Targets));
}

#[test]
fn jobs_finish_across_slow_and_stalling_links() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Remote));
}

#[test]
fn a_finished_job_is_handed_to_an_owner_that_reaches_its_hosts() {
    for seed in [87, 92, 1_116, 2_856, 3_284, 7_084] {
        run(seed, FaultProfile::Remote);
    }
}

#[test]
fn a_former_owner_without_a_route_learns_that_the_job_has_finished() {
    for seed in [149, 362] {
        run(seed, FaultProfile::Remote);
    }
}

#[test]
fn a_metered_node_soon_learns_of_members_without_a_route() {
    for seed in [263, 718, 1_074, 1_746] {
        run(seed, FaultProfile::Remote);
    }
}

#[test]
fn one_version_of_a_service_is_left() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Updated));
}

#[test]
fn dependencies_are_respected_despite_faults() {
    seeds(60).for_each(|seed| run(seed, FaultProfile::Ordered));
}

#[test]
fn jobs_with_slowdown_limits_finish_despite_faults() {
    let played = seeds(60).map(|seed| play(seed, FaultProfile::Pressed, None));
    let moved: u64 = played
        .map(|played| played.unwrap_or_else(|problem| panic!("{problem}")).moved)
        .sum();
    assert!(moved > 0, "no task was moved");
}

/// Regression seeds. Each comment describes the bug that the seed found.
#[test]
fn regression_seeds_pass() {
    // An update completed on one side of a partition and was rolled back on the other, leaving no version.
    run(401, FaultProfile::Updated);
    run(465, FaultProfile::Updated);
    // The acting owner had no record of the previous version, so the update stalled.
    run(725, FaultProfile::Updated);
    // Two versions replaced the same job, and their acting owners did not know of each other.
    run(256, FaultProfile::Updated);
    // A service that had been scaled down kept tasks that were found running after a restart.
    run(120, FaultProfile::Updated);
    // The host of a duplicate instance never learned of the new acting owner, so the instance ran forever.
    run(331, FaultProfile::Updated);
    // An owner missed a takeover, and made a former owner restart the job alongside the new owners.
    run(307, FaultProfile::Copied);
    // The same, with yet other owners acting in a later term.
    run(553, FaultProfile::Copied);
    // A slowdown limit that was exceeded and then almost met caused a livelock.
    run(48, FaultProfile::Pressed);
    // The acting owner, second in order, was instructed to defer to a later one.
    run(2, FaultProfile::Lethal);
    // The first owner had all results, so the last owner was never sent those it lacked.
    run(5, FaultProfile::Lethal);
    // A result was on two disks, but the confirmation was lost and no remaining owner resent it.
    run(147, FaultProfile::Lethal);
    // A host kept reporting an exit to an owner that had no record of the job.
    run(1418, FaultProfile::Lethal);
    run(1813, FaultProfile::Lethal);
    // A rescheduled task finished a second time when its old host returned.
    run(8, FaultProfile::Clear);
    // A former acting owner announced a result that the acting owner had announced before it died.
    run(55, FaultProfile::Clear);
    // A former acting owner placed a task when its retry delay expired.
    run(277, FaultProfile::Leased);
    // An owner refused a lease for a task that it knew had finished, but did not inform the acting owner.
    run(9496, FaultProfile::Leased);
    run(12756, FaultProfile::Leased);
    // A node whose disk had lost its acting role learned of it from others, and then placed nothing.
    run(14299, FaultProfile::Leased);
    // The acting owner assumed from a third party that a node had announced a result, although that node denied it.
    run(27955, FaultProfile::Leased);
    run(35676, FaultProfile::Leased);
    // Each owner assumed that another had announced the result.
    run(28691, FaultProfile::Leased);
    run(36051, FaultProfile::Leased);
    run(39013, FaultProfile::Leased);
    run(11196, FaultProfile::Lethal);
    // The announcing owner waited for an owner that had no further messages to send.
    run(882, FaultProfile::Wild);
    // An owner dropped a job, and got it back without the results that it had confirmed earlier.
    run(11169, FaultProfile::Wild);
    // The first owner returned and announced a result at the same time as another owner.
    run(2494, FaultProfile::Clear);
    run(3093, FaultProfile::Clear);
    // An owner whose disk had lost a job learned of it only a minute after restarting.
    run(27601, FaultProfile::Leased);
    // An owner was killed before sending the confirmation that the announcing owner waited for.
    run(200028, FaultProfile::Leased);
    // Two nodes knew each other only through a third, which was destroyed.
    run(200097, FaultProfile::Lethal);
    run(300745, FaultProfile::Lethal);
    run(700172, FaultProfile::Lethal);
    // An owner was asked whether it had announced a result, and crashed before answering no.
    run(700044, FaultProfile::Stormy);
    // An instance failed on one side of a partition, which stopped the healthy instance.
    run(853, FaultProfile::Split);
    run(429, FaultProfile::Split);
    // With `reconcile = "replacement"`, an older instance's success stopped the replacement.
    run(694, FaultProfile::Split);
    run(1633, FaultProfile::Split);
    // The replacement had already failed when the original instance's success was reported.
    run(573, FaultProfile::Split);
    // A former owner kept announcing the result of its side of the partition.
    run(2808, FaultProfile::Split);
    // A superseded result had been announced, and the next result waited for that announcer.
    run(7539, FaultProfile::Split);
    // A task with a superseded result was rescheduled before the surviving instance was reported.
    run(5376, FaultProfile::Split);
    // A task that was restarted on its previous node was also placed on another.
    run(91, FaultProfile::Split);
    // An owner that had recorded a failure never learned that the task had succeeded elsewhere.
    run(1_008_571, FaultProfile::Split);
    // An owner stored that it would announce the result, lost power before doing so, and was later replaced.
    run(204_215, FaultProfile::Worn);
    // The acting owner waited for a confirmation from a former owner that had dropped the job.
    run(308_934, FaultProfile::Worn);
    // A host recovered a task twice: from an old row on its disk, and from the note of a later placement that the full
    // disk had not stored.
    run(323_012, FaultProfile::Worn);
    // The acting owner of the latest term was destroyed, and its successor never contacted one of the hosts.
    run(330_129, FaultProfile::Lethal);
    run(330_176, FaultProfile::Lethal);
    // An owner that accepted a job while partitioned replaced the job's owners, although another was acting by then.
    run(331_053, FaultProfile::Lethal);
    // A replaced owner dropped the last record. The acting owner had been destroyed before the new owners received the
    // job.
    run(902_499, FaultProfile::Lethal);
    // A stand-in owner received a report that a duplicate was lost, and its new instance displaced the surviving one.
    run(938_736, FaultProfile::Split);
}

/// An update started on one side of a partition, and the other side's owners won the earlier job. Both versions ran
/// forever.
#[test]
fn an_update_follows_the_earlier_job_to_other_owners() {
    for seed in [922_242, 922_276, 922_850] {
        run(seed, FaultProfile::Updated);
    }
}

/// Both sides of a partition completed an update, and one side updated again. Two versions ran forever.
#[test]
fn one_of_two_forked_versions_survives() {
    for seed in [940_137, 940_743] {
        run(seed, FaultProfile::Updated);
    }
}

/// An update that its acting owner had given up turned out to be complete, and did not get all its tasks back.
#[test]
fn an_update_that_was_completed_elsewhere_gets_all_its_tasks() {
    run(950_286, FaultProfile::Updated);
}

/// After a partition, the acting owner adopted an older owner list that omitted it. Its next update had four owners.
#[test]
fn an_update_after_a_partition_has_three_owners() {
    run(961_676, FaultProfile::Updated);
}

/// The last update had started no task when the faults ended, and was judged before it was complete.
#[test]
fn an_update_that_has_just_begun_is_waited_for() {
    run(965_864, FaultProfile::Updated);
}

/// An owner that had completed an update during a partition acknowledged its rollback, so both versions were stopped.
#[test]
fn a_rollback_waits_for_an_owner_that_completed_the_update() {
    run(970_194, FaultProfile::Updated);
}

/// A task was about to leave when its owner stepped down. Found running later, it was neither counted nor stopped.
#[test]
fn a_task_that_was_leaving_in_an_earlier_term_is_counted() {
    run(986_589, FaultProfile::Updated);
}

/// An owner that came later took over a rollback, and did not know of the replaced ones that had completed the update.
#[test]
fn a_later_owner_waits_before_it_ends_a_rollback() {
    run(985_060, FaultProfile::Updated);
}

/// The fuzzer submitted a job to a daemon that was still paused.
#[test]
fn a_dependent_service_is_submitted_after_the_last_pause() {
    for seed in [2_003_788, 2_005_184] {
        run(seed, FaultProfile::Ordered);
    }
}

/// Owners had different numbers of tasks after a scale-down, and resent the stopped job to each other in a tight loop.
#[test]
fn owners_stop_exchanging_a_job_that_was_scaled_down() {
    let seen = play(2_000_207, FaultProfile::Updated, None).unwrap();
    assert!(seen.events < 500_000, "{} events", seen.events);
}

/// The simulator expected a job on disk that had finished unannounced and then expired.
#[test]
fn a_job_that_ended_unannounced_may_expire() {
    run(3_002_940, FaultProfile::Ordered);
}

/// The new homes of two promoted volumes were announced in two frames. One was lost, and the group was split.
#[test]
fn the_homes_of_a_group_are_announced_together() {
    run(3_004_301, FaultProfile::Copied);
}

/// An owner kept starting tasks within its allowance while the allowances together exceeded the quota.
#[test]
fn no_task_starts_while_a_quota_is_exceeded() {
    run(75, FaultProfile::Shared);
}

/// A member of a gang got the addresses of an earlier attempt, whose hold remained after a lost claim or a restart of
/// its owner.
#[test]
fn a_gang_does_not_use_the_hold_of_an_earlier_attempt() {
    for seed in [278, 1_629, 4_648] {
        run(seed, FaultProfile::Shared);
    }
}

/// During an update, an owner repeated a refused claim on itself without a pause.
#[test]
fn a_refused_claim_under_a_replica_limit_pauses() {
    for seed in [2_077, 4_866] {
        run(seed, FaultProfile::Shared);
    }
}

/// An update stalled, because the acting owner never stopped a task that another owner had withdrawn during a partition.
#[test]
fn an_update_continues_from_the_step_of_another_owner() {
    for seed in [1_879, 5_708] {
        run(seed, FaultProfile::Shared);
    }
}

/// After a quota was lowered, a service grew into the allowance that a moved replica had left.
#[test]
fn no_task_grows_while_a_quota_is_exceeded() {
    for seed in [333, 907] {
        run(seed, FaultProfile::Targets);
    }
}

/// After a drain, a replica that had shrunk was replaced by one of its first size.
#[test]
fn a_replacement_does_not_exceed_the_quota() {
    for seed in [5_259, 5_668] {
        run(seed, FaultProfile::Targets);
    }
}

/// A duplicate ran forever, because its host reported to a former owner that had deleted the job.
#[test]
fn a_former_owner_directs_hosts_to_the_new_owners() {
    run(5_711, FaultProfile::Targets);
}

/// A host rounded a grant up to a minimum that had been raised, beyond the quota.
#[test]
fn a_raised_minimum_does_not_exceed_the_quota() {
    run(1_822, FaultProfile::Targets);
}

/// An owner that was added during a partition kept the failure of a job that the other side had retried.
#[test]
fn an_owner_of_the_other_side_learns_of_a_retry() {
    run(319, FaultProfile::Locked);
}

/// The owners of a finished job followed the later term of a destroyed one, and none announced the result.
#[test]
fn a_finished_job_is_taken_over_to_announce_it() {
    run(910_001, FaultProfile::Lethal);
}
