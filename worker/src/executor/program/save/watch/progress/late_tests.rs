use super::tests::check;

const USUAL: &str = "value a=5 1000 value a=5 1000 value a=5 1000 value a=5 1000";

fn check_after_usual(story: &str, expected: &[&str]) {
    let usual = ["a [5] at 1", "a [5] at 2", "a [5] at 3", "a [5] at 4"];
    check(
        &format!("{USUAL} {story}"),
        &[&usual[..], expected].concat(),
    );
}

#[test]
fn a_checkpoint_whose_value_is_read_late_does_not_get_the_one_before() {
    let expected = ["a [5] near 4", "a [5] near 6"];
    check_after_usual("a=5 300 value 700 a=5 300 value 100 exit", &expected);
    check_after_usual("a=5 400 value 500 a=5 600 value 100 exit", &expected);
}

#[test]
fn a_stall_shows_a_value_that_is_late_by_most_of_an_epoch() {
    check_after_usual(
        "a=5 800 value 200 a=5 800 stalled value 100 exit",
        &["a [5] after 4", "a [5] near 6"],
    );
}

#[test]
fn a_program_that_is_slow_to_save_once_keeps_its_values() {
    check_after_usual(
        "value 600 a=5 1000 value a=5 100 exit",
        &["a [5] at 5", "a [5] at 6"],
    );
}

#[test]
fn a_line_that_is_held_back_for_an_epoch_leaves_a_doubt() {
    check_after_usual("a=5 1100 value value 100 exit", &["a [5] near 4"]);
    // This program has not saved at its fifth value.
    check_after_usual(
        "value 1000 a=5 1100 value value 100 exit",
        &["a [5] assumed at 5"],
    );
}

#[test]
fn an_extra_save_late_in_an_epoch_leaves_none() {
    check_after_usual(
        "a=5 150 value a=5 100 exit",
        &["a [5] after 4", "a [5] at 5"],
    );
}
