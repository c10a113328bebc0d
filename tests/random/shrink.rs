//! Minimizes a failing story by removing parts for as long as it fails in the same way.

use crate::generate::features::are_supported;
use crate::story::{Setup, Step, Story};

/// Returns a story without a set-up or step that `still_fails` does not need.
pub fn shrink(mut story: Story, still_fails: impl Fn(&Story) -> bool) -> Story {
    let try_change = |story: &mut Story, change: &dyn Fn(&mut Story)| {
        let mut shorter = story.clone();
        change(&mut shorter);
        if !shorter.has(Setup::RandomTables) {
            shorter
                .steps
                .retain(|step| matches!(step.1, Step::Event(_)));
        }
        if are_supported(&shorter, &shorter.labels()) && still_fails(&shorter) {
            *story = shorter;
        }
    };
    // Later set-ups depend on earlier ones.
    for setup in story.setup.clone().iter().rev() {
        try_change(&mut story, &|story| {
            story.setup.retain(|other| other != setup)
        });
    }
    let mut chunk = (story.steps.len() / 3).max(1);
    while chunk > 0 {
        let mut end = story.steps.len();
        while end > 0 {
            let start = end.saturating_sub(chunk);
            try_change(&mut story, &|story| drop(story.steps.drain(start..end)));
            end = start;
        }
        chunk /= 2;
    }
    story
}

#[test]
fn only_the_cause_and_its_requirements_remain() {
    let story = "postgres postgres apply superuser grants view kill cutover pause failback reload";
    let fails = |story: &Story| crate::story::satisfies(&story.labels(), "grants failback");
    assert_eq!(
        shrink(Story::from_outline(story), fails),
        Story::from_outline("postgres postgres apply superuser grants cutover failback")
    );
}
