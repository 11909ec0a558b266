//! Requests the keys and the applications.
//!
//! All requests go to one server, because some policies come from its configuration. A request that
//! the user's policy would deny is not sent, because a denial is itself a finding.

use std::cell::RefCell;

use keswick_application_rights::policies::Policies;
use keswick_application_rights::users::{assignments, is_clients_key};
use keswick_base::clock::Timestamp;
use keswick_base::text::quoting::quote;
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, KeyLocation, describe_each};
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_diagnosis::{Observations, SurveyFailure};
use keswick_wire::audit_search::ADMIN_POLICY;
use keswick_wire::diagnosis::{NodeReport, Survey};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::KeyDescription;
use keswick_wire::routes;

use crate::applications::{Application, default_keys_of};
use crate::checklist::Part;
use crate::keys::{Key, Keys};
use crate::summary::REPEAT_AS_ADMIN;
use crate::time::Time;

/// Number of keys that [`Scope::Limited`] describes. Each costs a request and an audit record.
const DESCRIBED_KEYS_MAX: usize = 2000;

/// Which keys are described.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// At most [`DESCRIBED_KEYS_MAX`], and none at an external keystore, which may have a quota.
    Limited,
    /// All keys.
    All,
}

/// Something that the overview could not find out.
pub struct Gap {
    pub(crate) part: Part,
    /// What was not seen, and why.
    pub sentence: String,
    /// The step that shows it.
    pub(crate) to_see: &'static str,
}

impl Gap {
    pub(crate) fn new(part: Part, sentence: String) -> Self {
        Self {
            part,
            sentence,
            to_see: REPEAT_AS_ADMIN,
        }
    }
}

/// The keys and applications of a server, as far as the user may see them.
pub struct Inventory {
    /// The policies that were read, so that the diagnosis need not read them again. `None` if they
    /// could not be listed.
    pub policies: Option<Policies>,
    pub(crate) time: Time,
    pub(crate) applications: Option<Vec<Application>>,
    pub(crate) keys: Option<Keys>,
    pub(crate) gaps: Vec<Gap>,
}

impl Inventory {
    /// Reads from a ready server of `client`. `responses` has the survey of each of its servers, in
    /// their order, and `observations` is their merged form.
    pub async fn read(
        client: &Client,
        responses: &[(String, Result<Survey, SurveyFailure>)],
        observations: &Observations<'_>,
        scope: Scope,
    ) -> Self {
        let mut inventory = Self {
            policies: None,
            time: Time(Timestamp::now().seconds),
            applications: None,
            keys: None,
            gaps: Vec::new(),
        };

        let reader = match Reader::new(client, responses, inventory.time).await {
            Ok(reader) => reader,
            Err(gap) => {
                let message = gap.message("the keys and applications");
                inventory.gaps.push(Gap::new(Part::Keys, message));
                return inventory;
            }
        };
        Box::pin(inventory.add_all(&reader, scope)).await;

        for application in inventory.applications.iter_mut().flatten() {
            application.count_problems(observations);
        }
        inventory.mark_default_keys(&reader);
        inventory.gaps = reader.gaps.into_inner();
        inventory
    }

    async fn add_all(&mut self, reader: &Reader<'_>, scope: Scope) {
        let (keys, location) = tokio::join!(reader.list_keys(), KeyLocation::of(&reader.server));
        let Some(mut keys) = keys else {
            (self.policies, self.applications) = reader.applications().await.unzip();
            return;
        };

        let mut names = reader.describable(&keys);
        let applications;
        if scope == Scope::Limited && location != KeyLocation::Local {
            if !names.is_empty() {
                reader.note_limit(
                    "no key is described, because the keystore may have a quota; '--all' \
                     describes them"
                        .to_owned(),
                );
            }
            applications = reader.applications().await;
        } else if scope == Scope::Limited && names.len() > DESCRIBED_KEYS_MAX {
            reader.note_limit(format!(
                "only {DESCRIBED_KEYS_MAX} of {} keys are described; '--all' describes all",
                keys.total
            ));

            // Prefer the keys that matter most. The sort is stable, so the rest stays sorted.
            applications = reader.applications().await;
            let all = applications.as_ref().map(|(_, all)| all.as_slice());
            let preferred = default_keys_of(all.unwrap_or_default());
            names.sort_by_cached_key(|name| !preferred.contains(name.as_str()));
            names.truncate(DESCRIBED_KEYS_MAX);
            names.sort_unstable();
            keys.described = reader.describe(&names).await;
        } else {
            (applications, keys.described) =
                tokio::join!(reader.applications(), reader.describe(&names));
        }

        (self.policies, self.applications) = applications.unzip();
        self.keys = Some(keys);
    }

    fn mark_default_keys(&mut self, reader: &Reader<'_>) {
        let (Some(keys), Some(applications)) = (&mut self.keys, &self.applications) else {
            return;
        };

        let default_keys = default_keys_of(applications);
        for key in &mut keys.described {
            key.default_key = default_keys.contains(&*key.name);
            key.lacks_protection =
                key.default_key && !key.deletion_protected && reader.is_cluster_with_keys();
        }
    }
}

/// Sends requests to one server, and remembers what they could not find out.
struct Reader<'a> {
    server: Client,
    report: &'a NodeReport,
    rights: Rights,
    now: Time,
    gaps: RefCell<Vec<Gap>>,
}

impl<'a> Reader<'a> {
    /// Chooses a ready server, and prefers the leader, whose data can't lag.
    async fn new(
        client: &Client,
        responses: &'a [(String, Result<Survey, SurveyFailure>)],
        now: Time,
    ) -> Result<Self, Unchecked> {
        let is_leader = |report: &NodeReport| {
            let leader = report.cluster.as_ref().and_then(|own| own.leader.as_ref());
            leader == Some(&report.name)
        };
        let (server, report) = client
            .servers()
            .into_iter()
            .zip(responses)
            .filter_map(|(server, (_, survey))| Some((server, &survey.as_ref().ok()?.server)))
            .filter(|(_, report)| report.not_ready.is_empty())
            .min_by_key(|(_, report)| !is_leader(report))
            .ok_or_else(|| {
                Unchecked::Unfinished("no server reports that it is ready".to_owned())
            })?;

        Ok(Self {
            rights: Rights::of(&server).await?,
            server,
            report,
            now,
            gaps: RefCell::default(),
        })
    }

    /// Returns whether the server can protect keys, and keeps the removed ones.
    fn is_cluster_with_keys(&self) -> bool {
        self.report.cluster.is_some() && self.report.keystore.is_none()
    }

    fn note(&self, part: Part, sentence: String) {
        self.gaps.borrow_mut().push(Gap::new(part, sentence));
    }

    /// Notes keys that only [`Scope::All`] describes.
    fn note_limit(&self, sentence: String) {
        self.gaps.borrow_mut().push(Gap {
            to_see: "add '--all'",
            ..Gap::new(Part::Keys, sentence)
        });
    }

    /// Returns the `result` of a check, or `None` after noting why `subject` was not seen.
    fn or_note<T>(&self, result: Result<T, Unchecked>, part: Part, subject: &str) -> Option<T> {
        result
            .map_err(|gap| self.note(part, gap.message(subject)))
            .ok()
    }

    /// Awaits the `listing` of all names, unless the user lacks the right for its `route`.
    async fn list<T>(
        &self,
        route: &str,
        listing: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, Unchecked> {
        self.rights.require(route, "*")?;
        Ok(listing.await?)
    }

    /// Lists the current and the removed keys, without describing any.
    async fn list_keys(&self) -> Option<Keys> {
        let current = self.list(routes::KEY_LIST, self.server.list_keys("*"));
        let (names, removed) = tokio::join!(current, self.removed_keys());
        let mut names = self.or_note(names, Part::Keys, "the keys")?;
        names.sort_unstable();

        let removed = self
            .or_note(removed, Part::Keys, "the removed keys")
            .unwrap_or_default();
        let reserved = names
            .iter()
            .filter(|name| is_clients_key(Some(self.report), name))
            .cloned()
            .collect::<Vec<_>>();

        Some(Keys {
            total: names.len(),
            reserved,
            names,
            removed,
            described: Vec::new(),
        })
    }

    async fn removed_keys(&self) -> Result<Vec<String>, Unchecked> {
        if !self.is_cluster_with_keys() {
            return Ok(Vec::new());
        }

        // A removed key without a time limit has become part of the current key of its name.
        let mut names = self
            .list(routes::KEY_DELETED, self.server.deleted_keys("*"))
            .await?
            .into_iter()
            .filter_map(|key| key.purge_in_hours.map(|_| key.name))
            .collect::<Vec<_>>();
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Returns the names of the keys that are not reserved, and that the user may describe.
    fn describable(&self, keys: &Keys) -> Vec<String> {
        let check_right = |name: &String| self.rights.require(routes::KEY_DESCRIBE, name);
        let ordinary = || {
            keys.names
                .iter()
                .filter(|name| !keys.reserved.contains(name))
        };

        self.or_note(ordinary().try_for_each(check_right), Part::Keys, "all keys");
        ordinary()
            .filter(|name| check_right(name).is_ok())
            .cloned()
            .collect()
    }

    /// Describes the keys `names`. After a failure of the server, returns the keys read so far.
    async fn describe(&self, names: &[String]) -> Vec<Key> {
        let mut keys = Vec::with_capacity(names.len());
        let mut first_error = None;

        let receive = async |name: &str, key: Result<KeyDescription, ClientError>| {
            match key {
                Ok(key) => keys.push(Key::new(key, self.now)),
                // The key was removed after it was listed, or the keystore also lists deleted keys.
                Err(error) if error.is_api(404, KEY_NOT_FOUND) => {}
                Err(error) if is_about_one_key(&error) => {
                    first_error.get_or_insert_with(|| format!("{}: {error}", quote(name)));
                }
                Err(error) => return Err(Unchecked::from(error)),
            }
            Ok(())
        };
        let result = describe_each(&self.server, names, KEYSTORE_RATE, receive).await;

        let key_error = first_error.map(Unchecked::Unavailable);
        self.or_note(
            result.and(key_error.map_or(Ok(()), Err)),
            Part::Keys,
            "all keys",
        );
        keys
    }

    /// Reads the policies and the identities. Returns `None` if the policies can't be listed.
    async fn applications(&self) -> Option<(Policies, Vec<Application>)> {
        // The empty prefix selects all policies, login roles and named admins.
        let list = self.list(routes::POLICY_LIST, self.server.roles_and_admins(""));
        let mut list = self.or_note(list.await, Part::Applications, "the applications")?;

        let (policies, assignments) = tokio::join!(
            Policies::named(&self.server, std::mem::take(&mut list.names)),
            assignments(&self.server, &self.rights),
        );
        let policies = self.or_note(
            policies.map_err(Unchecked::from),
            Part::Applications,
            "the applications",
        )?;
        if let Some(gap) = &policies.gap {
            self.note(Part::Applications, gap.message("all applications"));
        }
        let assignments = self.or_note(
            assignments,
            Part::Applications,
            "the applications' identities and denials",
        );
        let knows_identities = assignments.is_some();

        let mut applications =
            Application::all(&policies.found, assignments.unwrap_or_default(), list);
        if self
            .report
            .settings
            .get("admin.identity")
            .is_some_and(|admin| admin == "disabled")
        {
            applications.retain(|application| application.name != ADMIN_POLICY);
        }
        for application in &mut applications {
            let is_unassigned =
                application.identities.is_empty() && application.login_roles.is_empty();
            application.lacks_client = knows_identities && is_unassigned && !application.is_admin();
        }
        Some((policies, applications))
    }
}

/// Returns whether a failed description says nothing about the other keys: only its own key is
/// refused or damaged.
fn is_about_one_key(error: &ClientError) -> bool {
    error.is_refusal() || error.status() == Some(500) || error.is_api(502, "failed to read key")
}
