//! The logins that the gateway takes to their end for pools. The greeting then has no challenge. After a refusal, it has only that.

use proxy_header::ProbeAnswer;
use tokio::io::AsyncWriteExt;

use super::Purpose;
use super::backend::{Backend, Failure, Login, MAX_GREETING_BYTES};
use super::stream::{self, Stream};
use crate::protocol::authentication::{OK, SASL, SASL_CONTINUE, SASL_FINAL};
use crate::protocol::{LoginScanner, Refusal, message, sqlstate};
use crate::scram::{self, MECHANISM};

pub async fn complete(login: &Login<'_>, mut stream: Stream) -> Result<Backend, Failure> {
    let invalid = || Failure::Mismatch("its answer to a pool's login is invalid".to_owned());
    let client_first = format!("n=,r={}", scram::nonce());
    let (mut greeting, mut is_challenged, mut server_final) = (Vec::new(), false, None);
    while greeting.len() < MAX_GREETING_BYTES {
        let (kind, body) = match stream::receive(&mut stream).await {
            Err(_) if is_challenged && matches!(login.purpose, Purpose::Probe) => {
                let reason = "it does not answer a pool's probe: if it is of an earlier release, restart it";
                return Err(Failure::Mismatch(reason.to_owned()));
            }
            received => received?,
        };
        let request = body.split_first_chunk().filter(|_| kind == b'R');
        match (
            request.map(|(code, rest)| (u32::from_be_bytes(*code), rest)),
            login.purpose,
        ) {
            (Some((SASL, offered)), _) if offered.split(|byte| *byte == 0).any(|it| it == MECHANISM) => {
                is_challenged = true;
                if let Purpose::Probe = login.purpose {
                    stream.shutdown().await?;
                } else {
                    let first = format!("n,,{client_first}");
                    let parts = [
                        MECHANISM,
                        &[0],
                        &(first.len() as u32).to_be_bytes(),
                        first.as_bytes(),
                    ];
                    stream::send(&mut stream, &message(b'p', &parts.concat())).await?;
                }
            }
            (Some((SASL_CONTINUE, challenge)), Purpose::Pool(keys)) => {
                let proof = keys.prove(&client_first, &String::from_utf8_lossy(challenge));
                let (last, expected) = proof.ok_or_else(invalid)?;
                server_final = Some(expected);
                stream::send(&mut stream, &message(b'p', last.as_bytes())).await?;
            }
            (Some((SASL_FINAL, found)), _) => {
                server_final
                    .take_if(|it| it.as_bytes() == found)
                    .ok_or_else(invalid)?;
            }
            (Some((OK, _)), Purpose::Pool(_)) if server_final.is_none() => {
                greeting.extend(message(kind, &body))
            }
            (Some(_), _) => return Err(needs_scram()),
            (None, _) if kind == ProbeAnswer::MESSAGE && !is_challenged => return Err(needs_scram()),
            (None, _) if kind == ProbeAnswer::MESSAGE => {
                let answer =
                    Some(ProbeAnswer::open(&body, &login.destination.route.key).ok_or_else(invalid)?);
                return Ok(Backend {
                    stream,
                    greeting,
                    answer,
                });
            }
            (None, _) if kind == b'E' => {
                let greeting = message(kind, &body);
                if let Some(error) = LoginScanner::default().next_event(&mut &greeting[..]) {
                    login.check(error)?;
                }
                return Ok(Backend {
                    stream,
                    greeting,
                    answer: None,
                });
            }
            (None, _) => {
                greeting.extend(message(kind, &body));
                if kind == b'Z' {
                    return Ok(Backend {
                        stream,
                        greeting,
                        answer: None,
                    });
                }
            }
        }
    }
    Err(invalid())
}

fn needs_scram() -> Failure {
    let message = "a pooled client must log in with scram-sha-256, but the access rules have another method for this one";
    let hint = "Use the URI without ~pool, or change the rule. With md5, set the role's password again.";
    Failure::Refused(Refusal::new(sqlstate::FEATURE_NOT_SUPPORTED, message).with_hint(hint))
}
