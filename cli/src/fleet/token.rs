//! The `token` commands. They use the data directory, so they must run where the coordinator is.

use bonfire_coordinator::{NamedToken, Role, TokensError, create_token, list_tokens, revoke_token};
use bonfire_domain::view::time_text;
use serde_json::{Value, json};

use crate::args::{Global, TokenCommand, TokenRole};
use crate::connect::documents::now;
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::table::{self, Left};
use crate::output::{is_json, note, print_result, text};

pub fn run(global: &Global, command: &TokenCommand) -> Outcome {
    let data = global.data_dir();
    match command {
        TokenCommand::Create { name, role } => {
            let mut secret = [0; 32];
            getrandom::fill(&mut secret)
                .map_err(|e| Failure::failed(format!("cannot get a random number: {e}")))?;
            let role = match role {
                TokenRole::Worker => Role::Worker,
                TokenRole::User => Role::User,
                TokenRole::Read => Role::Read,
            };
            let token = create_token(&data, name, role, secret, now()).map_err(token_failure)?;
            let document = json!({ "name": name, "role": role, "token": token.text() });
            print_result(&document, || token.text())?;
            if !is_json() {
                note("the token is only shown now");
            }
            Ok(Exit::Done)
        }
        TokenCommand::List => {
            let tokens = list_tokens(&data).map_err(token_failure)?;
            let document = |token: &NamedToken| json!({ "name": token.name, "role": token.role, "created": time_text(token.created) });
            let documents: Vec<Value> = tokens.iter().map(document).collect();
            print_result(&documents, || match tokens.is_empty() {
                true => "no tokens but the fleet's own".to_owned(),
                false => table::of(
                    &tokens,
                    &[
                        ("token", Left, &|token| token.name.clone()),
                        ("role", Left, &|token| text::value(&json!(token.role))),
                        ("created", Left, &|token| {
                            table::short_time(&time_text(token.created))
                        }),
                    ],
                ),
            })
        }
        TokenCommand::Revoke { name } => {
            revoke_token(&data, name, now()).map_err(token_failure)?;
            let document = json!({ "name": name, "revoked": true });
            print_result(&document, || format!("{name} is revoked"))
        }
    }
}

fn token_failure(error: TokensError) -> Failure {
    let text = error.to_string();
    match error {
        TokensError::NoFleet(_) => Failure::not_found(text)
            .hint("run this on the coordinator's machine, with its --data DIR"),
        TokensError::Unknown(_) => Failure::not_found(text).hint("see bonfire token list"),
        TokensError::Taken(_) | TokensError::Name(_) => Failure::invalid(text),
        TokensError::Full | TokensError::Io { .. } => Failure::failed(text),
    }
}
