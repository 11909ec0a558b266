//! Merges the responses of several servers, each of which may reach only a part of the cluster.
//!
//! Each response is a [survey](keswick_wire::diagnosis::Survey).

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::absence::Absence;
use keswick_wire::diagnosis::{CertificateFacts, MemberFacts, NodeReport, Survey};

/// Why a server has provided no survey.
#[derive(Clone, Debug)]
pub enum SurveyFailure {
    /// The server runs a release without `/v1/diagnose`.
    Unsupported,
    /// The server has responded with this error.
    Rejected(String),
    /// The connection has failed with this error.
    Unreachable(Absence),
}

/// Everything that the queried servers have reported.
pub struct Observations<'a> {
    /// The surveys of the servers that have responded.
    pub(crate) surveys: Vec<&'a Survey>,
    /// The addresses of the other servers, each with its failure.
    pub(crate) failures: Vec<(&'a str, &'a SurveyFailure)>,
    /// The most complete report of each node, by name. A server that is not part of a cluster has
    /// no name, and is listed under its address.
    pub nodes: BTreeMap<&'a str, &'a NodeReport>,
    /// Unix time on the machine that runs the diagnosis.
    pub(crate) now: i64,
    /// The first certificate to expire among those that this machine trusts, if the caller knows
    /// it.
    pub trusted_certificate: Option<CertificateFacts>,
    /// Names of the object stores whose default key can be removed, if the caller knows them.
    pub unprotected_object_stores: Vec<String>,
}

impl<'a> Observations<'a> {
    /// Merges `responses`, which pairs each server's address with its result. `now` is the local
    /// Unix time.
    pub fn new(responses: &'a [(String, Result<Survey, SurveyFailure>)], now: i64) -> Self {
        let mut merged = Self {
            surveys: Vec::new(),
            failures: Vec::new(),
            nodes: BTreeMap::new(),
            now,
            trusted_certificate: None,
            unprotected_object_stores: Vec::new(),
        };

        for (address, response) in responses {
            match response {
                Ok(survey) => merged.add(address, survey),
                Err(failure) => merged.failures.push((address, failure)),
            }
        }
        merged
    }

    /// Adds the `survey` of the server at `address`. A server's own report always replaces an
    /// earlier one. A report that it has collected replaces only a partial one, which has just
    /// basic facts.
    fn add(&mut self, address: &'a str, survey: &'a Survey) {
        self.surveys.push(survey);
        let name = match survey.server.name.as_str() {
            "" => address,
            name => name,
        };
        self.nodes.insert(name, &survey.server);

        for member in &survey.members {
            let existing = self.nodes.get(member.name.as_str());
            if let Some(report) = &member.report
                && existing.is_none_or(|existing| existing.is_partial())
            {
                self.nodes.insert(&member.name, report);
            }
        }
    }

    /// Returns whether all queried servers are ready nodes of a cluster that stores its keys
    /// itself, not in an external keystore.
    pub fn is_ready_cluster_with_keys(&self) -> bool {
        let mut servers = self.surveys.iter().map(|survey| &survey.server);
        self.are_servers_ready()
            && servers.all(|server| server.cluster.is_some() && server.keystore.is_none())
    }

    /// Returns whether all queried servers have responded, and are ready.
    pub fn are_servers_ready(&self) -> bool {
        let mut servers = self.surveys.iter().map(|survey| &survey.server);
        self.failures.is_empty() && servers.all(|server| server.not_ready.is_empty())
    }

    /// Returns whether one of the queried servers is a ready node of a cluster.
    pub fn has_ready_member(&self) -> bool {
        self.surveys
            .iter()
            .map(|survey| &survey.server)
            .any(|server| server.cluster.is_some() && server.not_ready.is_empty())
    }

    /// Returns the names of the members that have reported to no server.
    pub fn silent_members(&self) -> BTreeSet<&'a str> {
        self.surveys
            .iter()
            .flat_map(|survey| &survey.members)
            .map(|member| member.name.as_str())
            .filter(|name| !self.nodes.contains_key(name))
            .collect()
    }

    /// Returns the members that have reported to the member `name`, or to which it has reported.
    pub(crate) fn contacts_of(&self, name: &str) -> impl Iterator<Item = &'a str> {
        let links = self.surveys.iter().flat_map(|survey| {
            survey
                .members
                .iter()
                .filter(|member| member.report.is_some())
                .map(|member| (&*survey.server.name, &*member.name))
        });
        links
            .flat_map(|(from, to)| [(from, to), (to, from)])
            .filter_map(move |(from, to)| (from == name).then_some(to))
    }

    /// Returns the name and facts of each running cluster node.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&'a str, &'a MemberFacts)> {
        self.nodes
            .iter()
            .filter_map(|(name, report)| Some((*name, report.cluster.as_ref()?)))
    }
}
