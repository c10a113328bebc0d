//! Cutovers that are aborted while writes are blocked: with the target down, after the source's
//! triggers were created on the target, and because of a new source table that the change log does
//! not record.

use serde_json::Value;

use super::pairs::{FIRST, GIVEN_UP, Pair};
use super::scene::Scene;
use crate::faults::hands::{Holder, texts};
use crate::faults::pool::Engine;
use crate::harness::hold::Hold;
use crate::harness::process::{Dir, read};
use crate::harness::wait::{secs, until};

/// The worker's last fault point before the commit point.
const LAST: &str = "cutover-settled";

async fn until_step(scene: &Scene, step: &str) {
    let is_there = |status: &Value| status["cutover"]["step"] == step;
    scene.until(step, is_there).await;
}

async fn without_target() {
    let dir = Dir::new();
    let engines = [Engine::PostgresPrepared; 2];
    let mut pair = Pair::new(engines, &dir).await.expect("never off");
    let (calls, hold) = (dir.file("calls"), Hold::new());
    let hook = format!("{{ exec = [\"sh\", \"-c\", \"echo $STERNA_HOOK >> {calls}\"] }}");
    let hooks = format!("hold = {hook}\nrelease = {hook}\n");
    let held = [("STERNA_FAULT", hold.at(LAST))];
    let scene = Scene::follow(dir, &pair.source.url, &pair.target.url, &hooks, &held).await;
    scene.ask(&["cutover", "--yes"]).await.expect_ok();
    until_step(&scene, "settling").await;
    pair.target_server().kill();
    let meanwhile = async {
        until("clients to be released", secs(60), || async {
            read(calls.as_ref()).contains("release").then_some(())
        })
        .await;
        let last = pair.work(&pair.source, FIRST).await;
        pair.target_server().run().await;
        last
    };
    let abort = ["cutover", "abort"];
    let (aborted, last) = tokio::join!(scene.ask(&abort), Box::pin(meanwhile));
    aborted.expect_ok();
    hold.let_go();
    pair.work(&pair.source, last).await;
    pair.until_same().await;
    let dir = scene.complete().await;
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_go_on_at_the_source_while_the_target_is_gone() {
    Box::pin(without_target()).await;
}

async fn with_triggers() {
    let dir = Dir::new();
    let pair = Pair::new([Engine::Mariadb; 2], &dir).await;
    let pair = pair.expect("never off");
    let (source, target) = (&pair.source, &pair.target);
    let trigger = "CREATE TRIGGER more BEFORE INSERT ON word FOR EACH ROW SET NEW.n = NEW.n + 10";
    source.exec(&[trigger]).await;
    let (closing, hold) = (Hold::new(), Hold::new());
    let points = [closing.at("cutover-closed"), hold.at(LAST)];
    let held = [("STERNA_FAULT", points.join(","))];
    let scene = Scene::follow(dir, &source.url, &target.url, "reverse = false\n", &held).await;
    scene.ask(&["cutover", "--yes"]).await.expect_ok();
    until_step(&scene, "closing").await;
    // The trigger must not exist while changes are still being applied.
    let made = "SELECT CAST(count(*) AS char) FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND \
                trigger_name = 'more'";
    assert_eq!(texts(target, made).await, ["0"]);
    closing.let_go();
    until_step(&scene, "settling").await;
    scene.ask(&["cutover", "abort"]).await.expect_ok();
    hold.let_go();
    pair.work(source, FIRST).await;
    pair.until_same().await;
    scene.lead("cutover").await;
    let mut session = Holder::of(target).await;
    let written = session.run("INSERT INTO word VALUES ('last', 1)").await;
    written.expect("the target is the active side");
    session.let_go().await;
    let last = "SELECT CAST(n AS char) FROM word WHERE word = 'last'";
    assert_eq!(texts(target, last).await, ["11"]);
    let dir = scene.complete().await;
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_s_triggers_act_at_the_target_only_when_it_has_the_authority() {
    Box::pin(with_triggers()).await;
}

async fn came_late(engine: Engine) {
    let dir = Dir::new();
    let pair = Pair::new([engine; 2], &dir).await.expect("never off");
    let (source, target) = (&pair.source, &pair.target);
    let hold = Hold::new();
    let held = [("STERNA_FAULT", hold.at("cutover-sealed"))];
    let scene = Scene::follow(dir, &source.url, &target.url, "reverse = false\n", &held).await;
    let meanwhile = async {
        until_step(&scene, "sealing").await;
        let table = "CREATE TABLE late (id int PRIMARY KEY)";
        source.exec(&[table, "INSERT INTO late VALUES (1)"]).await;
        hold.let_go();
    };
    let (undone, ()) = tokio::join!(scene.ask(&["cutover", "--yes", "--wait"]), meanwhile);
    let is_named = undone.stderr.contains("table late is at the source by now");
    assert!(undone.code == GIVEN_UP && is_named, "{undone}");
    scene.ask(&["reload", "-t", "late"]).await.expect_ok();
    let dir = scene.complete().await;
    let copied = texts(target, "SELECT CAST(id AS text) FROM late").await;
    assert_eq!(copied, ["1"]);
    pair.end().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_comes_during_a_cutover_is_not_left_behind() {
    Box::pin(came_late(Engine::PostgresPrepared)).await;
    Box::pin(came_late(Engine::Sqlite)).await;
}
