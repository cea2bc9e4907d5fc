//! The what-if view.

use starling_testing::built_beside;

use super::open;
use crate::browser::Browser;
use crate::sharing::words;
use crate::world::World;

#[tokio::test]
async fn the_web_ui_shows_a_single_point_of_failure_until_it_is_removed() {
    let simulator = built_beside(crate::world::EXE, "starling-testnet");
    if !Browser::is_installed() || simulator.is_none() {
        return;
    }
    let world = World::of(2).await;
    let pinned = "--name zigbee --restart always --constraint name=node-1 -- sleep 1000";
    world.submit(0, &words(pinned)).await;
    let mut browser = open(&world).await;
    browser.shows(".health", "healthy 1/1");
    browser.click("header", "What if");
    browser.shows(".heading", "1 single point of failure");
    browser.shows("td.remedy", "remove the constraint");
    browser.click("main", "node-1 is down");
    browser.shows("td.cause", "name=node-1");
    world.cli(0, &["stop", "zigbee"]).await.ok();
    browser.click("main", "Simulate again");
    browser.shows(".heading", "No single point of failure");
    browser.close();
}
