//! Helpers for sending a message to an actor and waiting for its reply.

use actix::dev::{MessageResponse, ToEnvelope};
use actix::{Actor, Addr, Context, Handler, Message};
use tokio::sync::oneshot;

use super::error::NodeError;

/// A pending reply from an actor.
pub(crate) struct PendingReply {
    actor: &'static str,
    receiver: oneshot::Receiver<()>,
}

impl PendingReply {
    /// Waits for the reply, and fails if the actor dies. There is no timeout, because one could
    /// fire spuriously when the machine resumes from suspend.
    pub(crate) async fn wait(self) -> Result<(), NodeError> {
        self.receiver
            .await
            .map_err(|_| NodeError::ActorUnresponsive(self.actor))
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
    let (reply, receiver) = oneshot::channel();
    actor
        .try_send(message(reply))
        .map_err(|_| NodeError::ActorUnresponsive(name))?;
    Ok(PendingReply {
        actor: name,
        receiver,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix::{ActorContext as _, AsyncContext as _};

    use super::*;

    /// Actor that replies after an hour, or dies.
    struct SlowActor;

    impl Actor for SlowActor {
        type Context = Context<Self>;
    }

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Request {
        reply: oneshot::Sender<()>,
        dies: bool,
    }

    impl Handler<Request> for SlowActor {
        type Result = ();

        fn handle(&mut self, message: Request, context: &mut Self::Context) {
            if message.dies {
                return context.stop();
            }
            context.run_later(Duration::from_secs(3600), |_, _| {
                message.reply.send(()).expect("a waiting receiver");
            });
        }
    }

    /// A reply has no timeout. Otherwise a node would exit needlessly after the machine was
    /// suspended.
    #[actix::test]
    async fn a_reply_has_no_timeout_and_fails_if_the_actor_dies() {
        tokio::time::pause();
        let actor = SlowActor.start();
        let send = |dies| send_with_reply(&actor, "slow", |reply| Request { reply, dies });
        let result = send(false).expect("a sent message").wait().await;
        assert!(result.is_ok(), "{result:?}");
        let error = send(true)
            .expect("a sent message")
            .wait()
            .await
            .expect_err("no reply")
            .to_string();
        assert_eq!(error, "the slow actor does not respond");
    }
}
