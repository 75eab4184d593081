//! The `token` commands. They use the data directory, so they must run where the coordinator is.

use std::path::Path;

use bonfire_client::documents::now;
use bonfire_client::{Error, text};
use bonfire_coordinator::{
    NamedToken, Role, TokensError, create_limited_token, edit_token, is_silent_member, list_tokens,
    revoke_token, rotate_token,
};
use bonfire_domain::WallMs;
use bonfire_domain::admission::user_limits::UserLimits;
use bonfire_domain::view::time_text;
use bonfire_store::ownership::privacy::protect_file;
use serde_json::{Value, json};

use crate::args::{Global, TokenCommand, TokenRole};
use crate::connect::identity::check_own_directory;
use crate::connect::local::{Owner, is_listening};
use crate::output::errors::{Exit, Outcome};
use crate::output::table::{self, Left};
use crate::output::{is_json, note, print_result, warn_always};

pub async fn run(global: &Global, command: &TokenCommand) -> Outcome {
    let data = global.data_dir();
    if !matches!(command, TokenCommand::List) {
        check_own_directory(global).await?;
    }

    match command {
        TokenCommand::Create {
            name,
            role,
            expires,
            max_priority,
            max_gpus,
            account,
        } => {
            let role = match role {
                TokenRole::Worker => Role::Worker,
                TokenRole::User => Role::User,
                TokenRole::Submitter => Role::Submitter,
                TokenRole::Read => Role::Read,
            };
            if role != Role::Submitter && (max_priority.is_some() || max_gpus.is_some()) {
                let text = "only a submitter has a highest priority and a limit of GPUs";
                return Err(Error::invalid(text).hint("use --role submitter"));
            }
            if account.is_some() && matches!(role, Role::Worker | Role::Read) {
                return Err(
                    Error::invalid("only a token that submits programs has an account")
                        .hint("use --role submitter or --role user"),
                );
            }
            if let Some(account) = account
                && matches!(nix::unistd::User::from_name(account), Ok(None))
            {
                warn_always(&format!(
                    "this machine has no account {account}: the token's programs fail unless the workers have that account"
                ));
            }
            let limits = UserLimits {
                priority_max: max_priority.unwrap_or(0),
                gpus_max: *max_gpus,
            };
            protect_output()?;
            let now = now();
            let expires = expires.map(|after| WallMs(now.0 + after.as_secs() * 1_000));
            let token =
                create_limited_token(&data, name, role, limits, account.clone(), now, expires)
                    .map_err(token_failure)?;
            let document = json!({ "name": name, "role": role, "token": token.text(), "expires": expires.map(time_text) });
            print_result(&document, || token.text())?;
            if !is_json() {
                note("the token is only shown now");
            }
            Ok(Exit::Done)
        }
        TokenCommand::Edit {
            name,
            max_priority,
            max_gpus,
        } => {
            let edited = edit_token(&data, name, now(), |limits| {
                limits.priority_max = max_priority.unwrap_or(limits.priority_max);
                limits.gpus_max = max_gpus.map_or(limits.gpus_max, |limit| limit.0);
            });
            let token = edited.map_err(token_failure)?;
            print_result(&json!({ "name": name, "limits": token.limits }), || {
                format!("{name}: {}", role(&token))
            })
        }
        TokenCommand::List => {
            let tokens = list_tokens(&data).map_err(token_failure)?;
            let document = |token: &NamedToken| {
                let mut document = json!({ "name": token.name, "role": token.role, "created": time_text(token.created), "expires": token.expires.map(time_text) });
                if let Some(account) = &token.account {
                    document["account"] = json!(account);
                }
                if let (Some(fields), Some(limits)) = (document.as_object_mut(), token.limits) {
                    fields.insert("limits".to_owned(), json!(limits));
                }
                document
            };
            let documents: Vec<Value> = tokens.iter().map(document).collect();
            print_result(&documents, || {
                if tokens.is_empty() {
                    "no tokens but the fleet's own".to_owned()
                } else {
                    table::of(
                        &tokens,
                        &[
                            ("token", Left, &|token| token.name.clone()),
                            ("role", Left, &role),
                            ("created", Left, &|token| {
                                table::short_time(&time_text(token.created))
                            }),
                            ("expires", Left, &expiry),
                        ],
                    )
                }
            })
        }
        TokenCommand::Revoke { name } => {
            revoke_token(&data, name, now()).map_err(token_failure)?;
            let document = json!({ "name": name, "revoked": true });
            print_result(&document, || format!("{name} is revoked"))
        }
        TokenCommand::Rotate => rotate(&data).await,
    }
}

/// After `> ci.token`, the shell has made a file that other accounts and git would get.
fn protect_output() -> Result<(), Error> {
    match std::fs::canonicalize("/proc/self/fd/1") {
        Ok(file) if file.is_file() => protect_file(&file).map_err(|error| {
            let text = format!(
                "cannot keep {} from other accounts and from git: {error}",
                file.display()
            );
            Error::failed(text).hint("write the token to a file of your own")
        }),
        _ => Ok(()),
    }
}

/// For example `submitter, priority up to 0, up to 8 GPUs`.
fn role(token: &NamedToken) -> String {
    let mut parts = vec![text::value(&json!(token.role))];
    if let Some(limits) = token.limits {
        parts.push(format!("priority up to {}", limits.priority_max));
        parts.extend(
            limits
                .gpus_max
                .map(|max| format!("up to {}", text::count(max.into(), "GPU"))),
        );
    }
    parts.extend(token.account.iter().map(|account| format!("as {account}")));
    parts.join(", ")
}

fn expiry(token: &NamedToken) -> String {
    match token.expires {
        None => "never".to_owned(),
        Some(at) if token.is_valid(now()) => table::short_time(&time_text(at)),
        Some(_) => "expired".to_owned(),
    }
}

async fn rotate(data: &Path) -> Outcome {
    // Such a command and its workers have the old token, and would be locked out of their own
    // coordinator.
    if Owner::of(data) != Owner::Fleet && is_listening(data).await {
        let text = format!("a command such as run or serve uses {}", data.display());
        return Err(Error::failed(text).hint("try again when it has ended"));
    }
    if is_silent_member(data).await {
        warn_always(
            "this coordinator does not answer: the others accept the old token until it runs again",
        );
    }
    rotate_token(data).map_err(token_failure)?;
    let file = data.join("token").display().to_string();
    print_result(&json!({ "token_file": file, "rotated": true }), || {
        format!("the fleet's new token is in {file}; replace all copies of the old one")
    })
}

fn token_failure(error: TokensError) -> Error {
    let text = error.to_string();
    match error {
        TokensError::NoFleet(_) => Error::not_found(text)
            .hint("run this on the coordinator's machine, with its --data DIR"),
        TokensError::Unknown(_) => Error::not_found(text).hint_command("see bonfire token list"),
        TokensError::Taken(_) | TokensError::Name(_) | TokensError::NoLimits(_) => {
            Error::invalid(text)
        }
        TokensError::Full | TokensError::Io { .. } => Error::failed(text),
    }
}
