//! `sterna token`: creates, lists and revokes access tokens. The cluster receives only the hash of a new secret.

use common::access::hash_token;
use common::base::failure_json::API_VERSION;
use proto::tls::authority::new_token_secret;
use proto::v1;
use serde_json::{Value, json};

use crate::cli::{GlobalArgs, TokenCommand};
use crate::cluster_client::{AdminStub, ClusterClient, decode_reply};
use crate::output::error::Result;
use crate::output::{self, json_cell};

pub async fn run(command: TokenCommand, client: &ClusterClient, global: &GlobalArgs) -> Result<u8> {
    match command {
        TokenCommand::Create {
            name,
            role,
            expires,
        } => {
            let secret = new_token_secret();
            let request = v1::CreateTokenRequest {
                name,
                role: role.to_string(),
                hash: hash_token(&secret),
                lifetime_ms: expires.as_millis() as u64,
            };
            client
                .call_raw(async |mut admin: AdminStub| admin.create_token(request.clone()).await)
                .await?;
            let created = json!({ "api_version": API_VERSION, "name": request.name, "role": role, "token": secret });
            output::print_result(global, &created, &secret)?;
            output::print_note(
                global.quiet,
                "set STERNA_TOKEN to this secret; it cannot be shown again",
            );
        }
        TokenCommand::List => {
            let reply = client
                .call_raw(async |mut admin: AdminStub| admin.list_tokens(v1::Empty {}).await)
                .await?;
            let list: Value = decode_reply(&reply)?;
            output::print_result(global, &list, &render_list(&list))?;
        }
        TokenCommand::Revoke { name } => {
            let request = v1::RevokeTokenRequest { name };
            let reply = client
                .call_raw(async |mut admin: AdminStub| admin.revoke_token(request.clone()).await)
                .await?;
            output::print_result(
                global,
                &decode_reply::<Value>(&reply)?,
                &format!("token/{} revoked", request.name),
            )?;
        }
    }
    Ok(0)
}

fn render_list(list: &Value) -> String {
    let items = |key: &str| list[key].as_array().into_iter().flatten();
    let rows = items("tokens").map(|token| {
        let expires = output::format_timestamp(token["expires_at_ms"].as_u64().unwrap_or_default());
        vec![json_cell(token, "name"), json_cell(token, "role"), expires]
    });
    let revoked = [
        ("revoked_serials", "certificate"),
        ("revoked_users", "user"),
    ]
    .into_iter()
    .flat_map(|(key, noun)| {
        items(key)
            .filter_map(Value::as_str)
            .map(move |name| format!("\nrevoked {noun}: {name}"))
    });
    output::render_table(&["NAME", "ROLE", "EXPIRES"], rows.collect()) + &String::from_iter(revoked)
}
