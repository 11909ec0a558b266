//! Tests servers with external keystores. Tests against real services are ignored, because they need the programs that
//! `cluster-tests/rigs/keystores/servers.sh` installs. Services that can't run locally are faked
//! ([`keswick_test_services`]).

mod aws_credentials;
mod azure_deletion;
mod azure_race;
mod emptied_keystores;
mod fake_services;
mod keystore_rounds;
mod live_migration;
mod moto;
mod openbao;
mod openbao_certificates;
mod openbao_deleted_keys;
mod openbao_leaders;
mod openbao_migration;
mod openbao_shared;
mod openbao_standbys;
mod openbao_start;
mod unseal_services;
