//! Tests that each value check detects exactly the values that the target cannot store.

use super::*;
use crate::plan::data_loss::{ColumnVerdict, Fidelity, Loss, PossibleLoss};

fn plan_with_loss(
    loss: Loss,
    accepted: bool,
    source: CanonicalType,
    target: CanonicalType,
) -> TablePlan {
    let mut plan = plan(
        schema(&[("v", source.clone())]),
        schema(&[("v", source)]),
        rule(vec![]),
    );
    plan.rule = None;
    plan.shaped = None;
    plan.target = schema(&[("v", target)]);
    plan.columns = vec![ColumnVerdict {
        column: "v".to_owned(),
        from: String::new(),
        to: String::new(),
        verdict: Fidelity::Guarded,
        losses: vec![PossibleLoss { loss, accepted }],
        why: String::new(),
        generated: false,
        unlike: false,
        encoding: None,
        conversion: None,
    }];
    plan
}

/// Asserts that the space-separated values in `fit` pass and those in `unfit` fail. Each unfit
/// value is written as `value>replacement`.
fn assert_detects(
    loss: Loss,
    source: &CanonicalType,
    target: &CanonicalType,
    fit: &str,
    unfit: &str,
) {
    let transform = |accepted| {
        compiled(&plan_with_loss(
            loss,
            accepted,
            source.clone(),
            target.clone(),
        ))
    };
    for value in fit.split(' ') {
        let out = transform(false).apply(batch(1, &[value])).expect("it fits");
        assert_eq!(rows(&out), [value], "{loss}");
    }
    for pair in unfit.split_terminator(' ') {
        let (value, becomes) = pair.split_once('>').expect("a pair");
        let failure = transform(false).apply(batch(1, &[value])).expect_err(value);
        assert_eq!(failure.code, Code::NotRepresentable, "{loss} {value}");
        assert!(failure.what.contains("t.v contains the value"), "{failure}");
        let fix = format!("--accept {loss}:t.v");
        assert!(failure.fixes[0].starts_with(&fix), "{:?}", failure.fixes);
        let out = transform(true).apply(batch(1, &[value])).expect("accepted");
        assert_eq!(rows(&out), [becomes], "{loss} {value}");
    }
}

#[test]
fn accept_remedy_is_shell_quoted() {
    let mut plan = plan_with_loss(Loss::NulInText, false, TEXT, TEXT);
    plan.source.name = "Two Words".to_owned();
    let refused = compiled(&plan).apply(batch(1, &["a\0b"]));
    let failure = refused.expect_err("a NUL");
    let fix = "--accept 'nul-in-text:Two Words.v': ";
    assert!(failure.fixes[0].starts_with(fix), "{:?}", failure.fixes);
}

const fn decimal(precision: u16, scale: u16) -> CanonicalType {
    CanonicalType::Decimal { precision, scale }
}

const fn int(bits: u8, unsigned: bool) -> CanonicalType {
    CanonicalType::Int { bits, unsigned }
}

#[test]
fn date_and_text_checks_detect_only_unfit_values() {
    let date = CanonicalType::Date;
    let unfit = "0000-00-00>~ 2024-00-01>~ 2023-02-29>~ 2024-13-01>~ 1900-02-29>~";
    assert_detects(Loss::ZeroDate, &date, &date, "2024-02-29 0001-01-01", unfit);
    let unfit = "10000-01-01>~ infinity>~ -infinity>~";
    assert_detects(
        Loss::DateRange,
        &date,
        &date,
        "0001-01-01 9999-12-31",
        unfit,
    );
    let plan = plan_with_loss(Loss::DateRange, false, date.clone(), date);
    compiled(&plan)
        .apply(batch(1, &["0044-03-15 BC"]))
        .expect_err("long ago");
    assert_detects(Loss::NulInText, &TEXT, &TEXT, "abc ", "a\0b>ab \0>");
    let short = CanonicalType::Text { max_chars: Some(2) };
    assert_detects(Loss::TextLength, &TEXT, &short, "ab äö ", "abc>ab äöü>äö");
    let members = CanonicalType::Enum {
        values: vec!["a".to_owned(), "b".to_owned()],
    };
    assert_detects(Loss::NotAMember, &TEXT, &members, "a b", "c>~ >~");
    let plan = plan_with_loss(Loss::InvalidText, true, TEXT, TEXT);
    let mut bad = RowBatch::new(1);
    bad.push(b"a\xffb");
    let out = compiled(&plan).apply(bad).expect("accepted");
    assert_eq!(rows(&out), ["a\u{fffd}b"]);
}

#[test]
fn number_checks_detect_only_unfit_values() {
    let (double, numeric) = (CanonicalType::Float64, CanonicalType::Numeric);
    let unfit = "NaN>~ Infinity>~ -Infinity>~";
    assert_detects(Loss::NotANumber, &double, &double, "0 1e300", unfit);
    assert_detects(
        Loss::NegativeZero,
        &double,
        &double,
        "0 -1 -0.1",
        "-0>0 -0.0>0 -0e0>0",
    );
    let unfit = "1.005>1.01 -1.005>-1.01 9.999>10.00 0.001>0.00";
    assert_detects(
        Loss::NumberRange,
        &numeric,
        &decimal(5, 2),
        "999.99 -1.500 NaN",
        unfit,
    );
    assert_detects(
        Loss::NumberRange,
        &double,
        &decimal(5, 2),
        "1e2 2.5e-1",
        "1e-3>0.00",
    );
    assert_detects(
        Loss::NumberRange,
        &CanonicalType::Year,
        &CanonicalType::Year,
        "0 1901 2155",
        "",
    );
    assert_detects(Loss::NumberRange, &INT, &int(16, false), "-32768 32767", "");
    // A decimal fits a float that prints the same digits, whereas a double fits only an exactly
    // equal float.
    assert_detects(
        Loss::NumberRange,
        &numeric,
        &CanonicalType::Float32,
        "0.1 0.5",
        "0.123456789>0.12345679",
    );
    assert_detects(
        Loss::NumberRange,
        &double,
        &CanonicalType::Float32,
        "0.5",
        "0.1>0.10000000149011612",
    );
    let float = CanonicalType::Float32;
    assert_detects(
        Loss::NumberRange,
        &float,
        &float,
        "0.1 0.10000000149011612",
        "",
    );
}

#[test]
fn time_checks_detect_only_unfit_values() {
    let time = |fraction| CanonicalType::Time { fraction };
    assert_detects(
        Loss::NumberRange,
        &time(6),
        &time(1),
        "10:00:00 10:00:00.5 10:00:00.500",
        "10:00:00.25>10:00:00.2",
    );
    assert_detects(
        Loss::NumberRange,
        &time(6),
        &time(0),
        "10:00:00.0",
        "10:00:00.25>10:00:00",
    );
    assert_detects(
        Loss::NumberRange,
        &time(6),
        &time(6),
        "00:00:00 23:59:59.999999 24:00:00",
        "",
    );
}

/// This conversion is lossless, so nothing needs to be accepted.
#[test]
fn integral_numbers_are_written_as_integers() {
    let plan = plan_with_loss(Loss::NumberRange, false, CanonicalType::Numeric, INT);
    let numbers = batch(1, &["7.00", "-7.0", "100", "1e2"]);
    let out = compiled(&plan).apply(numbers).expect("they fit");
    assert_eq!(rows(&out), ["7", "-7", "100", "100"]);
}

/// An out-of-range value fails even if the loss is accepted.
#[test]
fn out_of_range_values_always_fail() {
    for (target, value) in [
        (decimal(5, 2), "1000"),
        (int(16, false), "32768"),
        (int(64, true), "-1"),
        (CanonicalType::Bool, "2"),
        (CanonicalType::Float32, "1e39"),
        (CanonicalType::Year, "1900"),
        (CanonicalType::Time { fraction: 6 }, "24:00:01"),
        (CanonicalType::Time { fraction: 6 }, "-00:00:01"),
        (CanonicalType::Time { fraction: 6 }, "838:59:59"),
    ] {
        let plan = plan_with_loss(Loss::NumberRange, true, CanonicalType::Numeric, target);
        compiled(&plan).apply(batch(1, &[value])).expect_err(value);
    }
}

#[test]
fn accepted_null_fails_in_a_not_null_column() {
    let mut plan = plan_with_loss(
        Loss::ZeroDate,
        true,
        CanonicalType::Date,
        CanonicalType::Date,
    );
    plan.target.columns[0].nullable = false;
    let failure = compiled(&plan)
        .apply(batch(1, &["0000-00-00"]))
        .expect_err("not null");
    assert_eq!(failure.code, Code::NotRepresentable);
    assert!(failure.what.contains("is NOT NULL"), "{failure}");
}

#[test]
fn messages_truncate_long_and_hide_masked_values() {
    let plan = plan_with_loss(Loss::NulInText, false, TEXT, TEXT);
    let long = format!("{}\0", "x".repeat(500));
    let failure = compiled(&plan)
        .apply(batch(1, &[&long]))
        .expect_err("unfit");
    assert!(failure.what.len() < 250, "{failure}");
    let mut plan = plan_with_loss(
        Loss::TextLength,
        false,
        TEXT,
        CanonicalType::Text { max_chars: Some(2) },
    );
    plan.rule = Some(rule(vec![ColumnRule {
        mask: Some(Mask::Redact {
            with: "hidden".to_owned(),
        }),
        ..change("v")
    }]));
    let failure = compiled(&plan)
        .apply(batch(1, &["swordfish"]))
        .expect_err("unfit");
    assert!(
        !failure.what.contains("swordfish") && failure.what.contains("masked"),
        "{failure}"
    );
}

proptest! {
    /// DECIMAL(p,s) holds exactly the numbers with at most p-s integer and s fractional digits, and
    /// rounded values stay within it.
    #[test]
    fn decimals_are_judged_by_their_digits(number in "-?[0-9]{1,8}(\\.[0-9]{1,6})?") {
        let target = CanonicalType::Decimal { precision: 7, scale: 3 };
        let scaled: i128 = {
            let (before, after) = number.split_once('.').unwrap_or((&number, ""));
            format!("{before}{after:0<6}").parse().expect("digits")
        };
        let fits = scaled % 1000 == 0 && (scaled / 1000).abs() < 10_000_000;
        let plan = |accepted| plan_with_loss(Loss::NumberRange, accepted, CanonicalType::Numeric, target.clone());
        let strict = compiled(&plan(false)).apply(batch(1, &[&number]));
        prop_assert_eq!(strict.is_ok(), fits);
        let half = if scaled < 0 { -500 } else { 500 };
        let rounded = (scaled + half) / 1000;
        match compiled(&plan(true)).apply(batch(1, &[&number])) {
            Err(_) => prop_assert!(rounded.abs() >= 10_000_000),
            Ok(out) if fits => prop_assert_eq!(rows(&out), [number]),
            Ok(out) => {
                let text = rows(&out).remove(0).replace('.', "");
                prop_assert_eq!(text.parse::<i128>().expect("digits"), rounded);
            }
        }
    }
}
