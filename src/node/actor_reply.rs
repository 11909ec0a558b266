//! Helpers for sending a message to an actor and waiting for its reply.

use actix::dev::{MessageResponse, ToEnvelope};
use actix::{Actor, Addr, Context, Handler, Message};
use tokio::sync::oneshot;

use super::error::NodeError;

/// A pending reply from an actor.
pub(crate) struct PendingReply {
    actor: &'static str,
    replied: oneshot::Receiver<()>,
}

impl PendingReply {
    /// Waits for the reply, and fails if the actor dies. There is no timeout, because one could
    /// fire spuriously when the machine resumes from suspend.
    pub(crate) async fn wait(self) -> Result<(), NodeError> {
        let died = |_| NodeError::ActorUnresponsive(self.actor);
        self.replied.await.map_err(died)
    }
}

/// Sends `actor` a message that contains a reply channel, and returns the pending reply.
pub(crate) fn send_with_reply<A, M>(
    actor: &Addr<A>,
    name: &'static str,
    message: impl FnOnce(oneshot::Sender<()>) -> M,
) -> Result<PendingReply, NodeError>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send + MessageResponse<A, M>,
{
    let (reply, replied) = oneshot::channel();
    actor
        .try_send(message(reply))
        .map_err(|_| NodeError::ActorUnresponsive(name))?;
    Ok(PendingReply {
        actor: name,
        replied,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix::{ActorContext as _, AsyncContext as _};

    use super::*;

    /// Actor that replies after an hour, or dies.
    struct Slow;

    impl Actor for Slow {
        type Context = Context<Self>;
    }

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Take {
        reply: oneshot::Sender<()>,
        dies: bool,
    }

    impl Handler<Take> for Slow {
        type Result = ();

        fn handle(&mut self, message: Take, context: &mut Self::Context) {
            if message.dies {
                return context.stop();
            }
            context.run_later(Duration::from_secs(3600), |_, _| {
                message.reply.send(()).expect("somebody waits");
            });
        }
    }

    /// A reply has no timeout. Otherwise a node would exit needlessly after the machine was
    /// suspended.
    #[actix::test]
    async fn a_reply_has_no_timeout_and_fails_if_the_actor_dies() {
        tokio::time::pause();
        let actor = Slow.start();
        let ask = |dies| send_with_reply(&actor, "slow", |reply| Take { reply, dies });
        let answer = ask(false).expect("it is taken").wait().await;
        assert!(answer.is_ok(), "{answer:?}");
        let death = ask(true)
            .expect("it is taken")
            .wait()
            .await
            .expect_err("nobody answers")
            .to_string();
        assert_eq!(death, "the slow actor does not respond");
    }
}
