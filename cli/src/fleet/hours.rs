//! `bonfire queue --period`: the GPU hours of each user, and their mean load.

use bonfire_client::api::escape;
use bonfire_client::{Error, documents};
use bonfire_domain::view::{HoursDocument, UserHours};

use super::queue::user;
use crate::args::Queue;
use crate::connect::Link;
use crate::output::errors::Outcome;
use crate::output::table::{self, Left, Right};
use crate::output::{is_json, print_result, warn_always};

pub(super) async fn show(link: &Link, period: &str, args: &Queue) -> Outcome {
    if args.csv && is_json() {
        return Err(
            Error::invalid("the output cannot be both CSV and JSON").hint("leave out --csv or -o")
        );
    }
    let path = format!("/v1/queue/hours?period={}", escape(period));
    let mut hours: HoursDocument = documents::get(&link.fleet, &path).await?;
    hours
        .users
        .retain(|one| args.by.user.is_none() || one.user == args.by.user);
    if hours.undated_hours > 0.0 {
        warn_always(&format!(
            "an earlier version has counted {} GPU hours without their days; this report lacks those hours",
            hours.undated_hours
        ));
    }
    print_result(&hours, || {
        if args.csv {
            csv(&hours)
        } else {
            describe(&hours)
        }
    })
}

fn describe(hours: &HoursDocument) -> String {
    let title = format!("GPU hours from {} to {} (UTC)", hours.from, hours.to);
    if hours.users.is_empty() {
        return format!("no {title}");
    }
    let rows = table::of(
        &hours.users,
        &[
            ("user", Left, &|one| user(&one.user)),
            ("gpu hours", Right, &|one| format!("{:.2}", one.gpu_hours)),
            ("mean load", Right, &|one| {
                one.load_percent
                    .map_or_else(|| "unknown".to_owned(), |load| format!("{load:.0} %"))
            }),
        ],
    );
    format!("{title}\n\n{rows}")
}

/// The name of a token has no comma or quote, but may begin like a formula of a spreadsheet.
fn csv(hours: &HoursDocument) -> String {
    let line = |one: &UserHours| {
        let name = one.user.as_deref().unwrap_or_default();
        let guard = if name.starts_with(['-', '@']) {
            "'"
        } else {
            ""
        };
        let load = one
            .load_percent
            .map(|load| format!("{load:.1}"))
            .unwrap_or_default();
        format!(
            "{},{},{guard}{name},{:.4},{load}\n",
            hours.from, hours.to, one.gpu_hours
        )
    };
    let lines: String = hours.users.iter().map(line).collect();
    format!("from,to,user,gpu_hours,load_percent\n{lines}")
}
