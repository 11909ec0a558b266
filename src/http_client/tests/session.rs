//! Tests of when and how often a session logs in.
//!
//! Most tokens here have a lifetime of 100 s. The session refreshes such a token after about 75 s
//! (between 67 s and 83 s, because of jitter). It stops using the token after 95 s, as a safety
//! margin. All backoffs have jitter too, so the tests accept a range of login counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::HeaderMap;
use keswick_base::secret::SecretString;
use tokio::sync::Semaphore;
use tokio::time::{Instant, advance};
use zeroize::Zeroizing;

use crate::{
    Authenticator, IssuedToken, LogInFuture, RemoteError, RemoteResponse, Session, Token,
    TokenCheckFuture,
};

/// Fake service that names each token after the number of its login.
struct Service {
    log_ins: AtomicUsize,
    renewals: AtomicUsize,
    lifetime: Option<Duration>,
    /// Lifetimes that successive renewals grant. Further renewals fail. `None` makes tokens
    /// non-renewable.
    renewable_for: Option<Vec<Duration>>,
    /// Error of a failed renewal.
    renewal_failure: RemoteError,
    /// Each login consumes a permit, and blocks while there is none.
    permits: Semaphore,
    /// Logins fail until their count exceeds this number.
    failing_until: AtomicUsize,
    failure: RemoteError,
    /// Result of `Authenticator::is_token_valid`.
    is_token_valid: bool,
    /// Result of `Authenticator::pause_after`.
    lockout_pause: Option<Duration>,
}

impl Service {
    fn new(lifetime: Option<Duration>) -> Self {
        Self {
            log_ins: AtomicUsize::new(0),
            renewals: AtomicUsize::new(0),
            lifetime,
            renewable_for: None,
            renewal_failure: refused(403),
            permits: Semaphore::new(Semaphore::MAX_PERMITS / 2),
            failing_until: AtomicUsize::new(0),
            failure: unreachable(),
            is_token_valid: false,
            lockout_pause: None,
        }
    }

    fn log_ins(&self) -> usize {
        self.log_ins.load(Ordering::SeqCst)
    }

    fn fail_from_now_on(&self, fails: bool) {
        let until = if fails { usize::MAX } else { 0 };
        self.failing_until.store(until, Ordering::SeqCst);
    }
}

struct FakeServiceAuthenticator(Arc<Service>);

impl Authenticator for FakeServiceAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(async {
            let number = self.0.log_ins.fetch_add(1, Ordering::SeqCst) + 1;
            self.0.permits.acquire().await.expect("open").forget();
            if number <= self.0.failing_until.load(Ordering::SeqCst) {
                return Err(self.0.failure.clone());
            }
            Ok(IssuedToken {
                secret: SecretString::new(format!("token-{number}")),
                lifetime: self.0.lifetime,
                renewable: self.0.renewable_for.is_some(),
            })
        })
    }

    fn pause_after(&self, _error: &RemoteError) -> Option<Duration> {
        self.0.lockout_pause
    }

    fn is_token_valid<'a>(&'a self, _token: &'a SecretString) -> TokenCheckFuture<'a> {
        Box::pin(async { self.0.is_token_valid })
    }

    fn renew<'a>(&'a self, token: &'a SecretString) -> LogInFuture<'a> {
        Box::pin(async {
            let number = self.0.renewals.fetch_add(1, Ordering::SeqCst);
            match self.0.renewable_for.iter().flatten().nth(number) {
                None => Err(self.0.renewal_failure.clone()),
                Some(lifetime) => Ok(IssuedToken {
                    secret: token.clone(),
                    lifetime: Some(*lifetime),
                    renewable: true,
                }),
            }
        })
    }
}

fn unreachable() -> RemoteError {
    RemoteError::Connect {
        origin: "http://store".to_owned(),
        reason: "refused".into(),
    }
}

fn refused(status: u16) -> RemoteError {
    RemoteError::Refused {
        what: "log in".to_owned(),
        status,
        message: "no".to_owned(),
    }
}

fn session(service: Service) -> (Arc<Service>, Arc<Session<FakeServiceAuthenticator>>) {
    let service = Arc::new(service);
    let session = Session::new("test", FakeServiceAuthenticator(Arc::clone(&service)));
    (service, Arc::new(session))
}

fn response_with_status(status: u16) -> RemoteResponse {
    RemoteResponse {
        status,
        headers: HeaderMap::new(),
        body: Zeroizing::default(),
        request_line: String::new(),
        may_have_been_done: false,
    }
}

async fn token(session: &Session<FakeServiceAuthenticator>) -> String {
    let token = session
        .token()
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    token.expose().to_owned()
}

/// Lets background tasks run without advancing the clock.
async fn run_background_tasks() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_share_one_login() {
    let (service, session) = session(Service::new(None));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let session = Arc::clone(&session);
        tasks.spawn(async move { token(&session).await });
    }
    for token in tasks.join_all().await {
        assert_eq!(token, "token-1");
    }
    assert_eq!(service.log_ins(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_failed_log_in_is_shared_and_followed_by_a_pause() {
    let (service, session) = session(Service::new(None));

    service.fail_from_now_on(true);
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let session = Arc::clone(&session);
        tasks.spawn(async move { session.token().await.err() });
    }
    for error in tasks.join_all().await {
        assert_eq!(error, Some(unreachable()));
    }
    assert_eq!(service.log_ins(), 1);

    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(60) {
        advance(Duration::from_millis(10)).await;
        assert!(session.token().await.is_err());
    }
    // The backoff grows to 1 s, which allows about 60 logins.
    assert!(
        (40..200).contains(&service.log_ins()),
        "{}",
        service.log_ins()
    );

    service.fail_from_now_on(false);
    let recovered_at = Instant::now();
    while session.token().await.is_err() {
        advance(Duration::from_millis(10)).await;
    }
    assert!(
        recovered_at.elapsed() < Duration::from_secs(2),
        "{:?}",
        recovered_at.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn startup_waits_for_a_service_that_does_not_respond_yet() {
    let (startup_timeout, began) = (Duration::from_secs(30), Instant::now());
    let mut service = Service::new(None);
    service.failing_until = AtomicUsize::new(10);
    let (_, slow_session) = session(service);
    slow_session
        .first_token(startup_timeout)
        .await
        .expect("a token");
    assert!(began.elapsed() < startup_timeout);
    for (failure, waits) in [(unreachable(), true), (refused(403), false)] {
        let mut service = Service::new(None);
        service.failure = failure.clone();
        let (service, session) = session(service);
        service.fail_from_now_on(true);
        let began = Instant::now();
        let refused = session.first_token(startup_timeout).await;
        assert_eq!(refused.err(), Some(failure));
        assert_eq!(began.elapsed() >= startup_timeout, waits);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_credentials_are_retried_with_a_long_backoff() {
    let mut service = Service::new(None);
    service.failure = refused(400);
    let (service, session) = session(service);
    service.fail_from_now_on(true);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(600) {
        assert!(session.token().await.is_err());
        advance(Duration::from_millis(100)).await;
    }
    // The backoff grows to 30 s, which allows about 25 logins.
    assert!(
        (10..60).contains(&service.log_ins()),
        "{}",
        service.log_ins()
    );
}

#[tokio::test(start_paused = true)]
async fn logins_are_suspended_for_the_lockout_pause_of_the_service() {
    let mut service = Service::new(None);
    service.failure = refused(400);
    service.lockout_pause = Some(Duration::from_secs(3600));
    let (service, session) = session(service);
    service.fail_from_now_on(true);
    for _ in 0..600 {
        assert_eq!(session.token().await.err(), Some(refused(400)));
        advance(Duration::from_secs(1)).await;
    }
    assert_eq!(service.log_ins(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_token_is_refreshed_early_and_used_until_it_is_replaced() {
    let (service, session) = session(Service::new(Some(Duration::from_secs(100))));
    assert_eq!(token(&session).await, "token-1");
    run_background_tasks().await;
    // After 60 s, no refresh is due yet.
    advance(Duration::from_secs(60)).await;
    run_background_tasks().await;
    assert_eq!(token(&session).await, "token-1");
    // After 85 s, the next login has begun. While it hangs, the old token stays in use.
    service.permits.forget_permits(usize::MAX);
    advance(Duration::from_secs(25)).await;
    run_background_tasks().await;
    assert_eq!(service.log_ins(), 2);
    assert_eq!(token(&session).await, "token-1");
    service.permits.add_permits(100);
    run_background_tasks().await;
    assert_eq!(token(&session).await, "token-2");
    assert_eq!(service.log_ins(), 2);
}

/// A token appears to have no time left if this host's clock is ahead.
#[tokio::test(start_paused = true)]
async fn a_token_with_zero_lifetime_causes_no_login_flood() {
    let (service, session) = session(Service::new(Some(Duration::ZERO)));
    for _ in 0..600 {
        token(&session).await;
        run_background_tasks().await;
        advance(Duration::from_secs(1)).await;
    }
    assert!(service.log_ins() < 5, "{}", service.log_ins());
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_is_not_used() {
    let (service, session) = session(Service::new(Some(Duration::from_secs(100))));
    assert_eq!(token(&session).await, "token-1");
    run_background_tasks().await;
    service.fail_from_now_on(true);
    // The token is still used after 94 s, but not after 96 s.
    advance(Duration::from_secs(94)).await;
    run_background_tasks().await;
    assert_eq!(token(&session).await, "token-1");
    advance(Duration::from_secs(2)).await;
    assert!(session.token().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_login_replaces_a_token_before_its_maximum_age() {
    let mut service = Service::new(Some(Duration::from_secs(100)));
    service.renewable_for = Some(vec![Duration::from_secs(100), Duration::from_secs(30)]);
    let (service, session) = session(service);
    assert_eq!(token(&session).await, "token-1");
    run_background_tasks().await;
    let began = Instant::now();
    while service.log_ins() == 1 {
        advance(Duration::from_secs(1)).await;
        run_background_tasks().await;
        assert!(session.token().await.is_ok());
        assert!(began.elapsed() < Duration::from_secs(200), "no log-in");
    }
    // The second renewal granted so little time that the next refresh was a login.
    assert_eq!(service.renewals.load(Ordering::SeqCst), 2);
    assert_eq!(token(&session).await, "token-2");
    // Each of the two renewals came after at least 67 s, and the login at least 20 s later.
    assert!(began.elapsed() > Duration::from_secs(150));
}

#[tokio::test(start_paused = true)]
async fn a_refused_renewal_is_followed_by_a_log_in_at_once() {
    // Vault responds with 500 if the token has reached its maximum lifetime.
    for status in [400, 403, 500] {
        let mut service = Service::new(Some(Duration::from_secs(100)));
        service.renewable_for = Some(Vec::new());
        service.renewal_failure = refused(status);
        let (service, session) = session(service);
        token(&session).await;
        run_background_tasks().await;
        // After 85 s, the refresh is due, but the token has not expired.
        advance(Duration::from_secs(85)).await;
        run_background_tasks().await;
        assert_eq!(token(&session).await, "token-2", "{status}");
        assert_eq!(service.log_ins(), 2);
        assert_eq!(service.renewals.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_without_a_response_is_retried() {
    for failure in [unreachable(), refused(503)] {
        let mut service = Service::new(Some(Duration::from_secs(100)));
        service.renewable_for = Some(Vec::new());
        service.renewal_failure = failure;
        let (service, session) = session(service);
        token(&session).await;
        run_background_tasks().await;
        // Advance to 94 s, just before the session stops using the token.
        for _ in 0..940 {
            advance(Duration::from_millis(100)).await;
            run_background_tasks().await;
            assert_eq!(token(&session).await, "token-1");
        }
        let renewals = service.renewals.load(Ordering::SeqCst);
        // Since the refresh became due, the renewal was retried about once per second.
        assert!((5..60).contains(&renewals), "{renewals}");
        assert_eq!(service.log_ins(), 1);
        // After the token has expired, the next request logs in.
        advance(Duration::from_secs(3)).await;
        assert_eq!(token(&session).await, "token-2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_token_causes_one_shared_login() {
    let (service, session) = session(Service::new(None));
    token(&session).await;
    let reject_first_token = |token: Arc<Token>| async move {
        tokio::task::yield_now().await;
        Ok(response_with_status(if token.expose() == "token-1" {
            403
        } else {
            200
        }))
    };
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let session = Arc::clone(&session);
        tasks.spawn(async move { session.call(reject_first_token).await });
    }
    for result in tasks.join_all().await {
        assert_eq!(result.map(|response| response.status), Ok(200));
    }
    assert_eq!(service.log_ins(), 2);
}

#[tokio::test(start_paused = true)]
async fn persistent_rejections_cause_no_login_flood() {
    let (service, session) = session(Service::new(None));
    let began = Instant::now();
    let mut calls = 0;
    while began.elapsed() < Duration::from_secs(60) {
        let refused = session
            .call(|_| async { Ok(response_with_status(403)) })
            .await;
        assert_eq!(refused.map(|response| response.status), Ok(403));
        calls += 1;
        advance(Duration::from_millis(10)).await;
    }
    assert!(calls > 5000);
    // The backoff grows to 5 s, which allows about 15 logins.
    assert!(
        (10..40).contains(&service.log_ins()),
        "{}",
        service.log_ins()
    );
    // Requests that the token permits still succeed.
    let allowed = session
        .call(|_| async { Ok(response_with_status(200)) })
        .await;
    assert_eq!(allowed.map(|response| response.status), Ok(200));
}

#[tokio::test(start_paused = true)]
async fn a_token_that_is_still_valid_is_not_replaced() {
    let mut service = Service::new(None);
    service.is_token_valid = true;
    let (service, session) = session(service);
    for _ in 0..100 {
        let refused = session
            .call(|_| async { Ok(response_with_status(403)) })
            .await;
        assert_eq!(refused.map(|response| response.status), Ok(403));
        advance(Duration::from_secs(1)).await;
    }
    assert_eq!(service.log_ins(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_closed_session_does_not_refresh_its_token() {
    let (service, session) = session(Service::new(Some(Duration::from_secs(10))));
    token(&session).await;
    session.close().await;
    advance(Duration::from_secs(1000)).await;
    run_background_tasks().await;
    assert_eq!(service.log_ins(), 1);
}
