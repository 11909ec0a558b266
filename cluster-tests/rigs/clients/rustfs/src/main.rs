//! Runs the key service of RustFS, configured by the `RUSTFS_KMS_*` variables of its server.
//!
//! Reads one command per line, prints one line for each, and exits at the first error.

use std::time::Duration;
use std::{fs, io};

use rustfs_kms::{
    CreateKeyRequest, DeleteKeyRequest, KmsConfig, KmsServiceManager, ListKeysRequest,
    ObjectEncryptionContext, ProbeResult,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Result<()> {
    let service = KmsServiceManager::new();
    service.configure(KmsConfig::from_env()?).await?;
    service.start().await?;
    for line in io::stdin().lines() {
        let line = line?;
        let command: Vec<_> = line.split_whitespace().collect();
        println!("{}", run(&service, &command).await?);
    }
    Ok(())
}

/// Runs a command. The data key of an object is kept in `OBJECT.plain` and `OBJECT.sealed`.
async fn run(service: &KmsServiceManager, command: &[&str]) -> Result<String> {
    let keys = service.get_manager().await.ok_or("stopped")?;
    let objects = service.get_encryption_service().await.ok_or("stopped")?;
    let context = |object: &str| ObjectEncryptionContext::new("bucket".into(), object.into());

    match *command {
        ["probe"] => return Ok(format!("{:?}", probe_result(service).await?)),
        ["list"] => {
            let listed = keys.list_keys(ListKeysRequest::default()).await?.keys;
            let names: Vec<_> = listed.into_iter().map(|key| key.key_id).collect();
            return Ok(names.join(" "));
        }
        ["create", key] => {
            let request = CreateKeyRequest {
                key_name: Some(key.into()),
                ..Default::default()
            };
            keys.create_key(request).await?;
        }
        ["disable", key] => keys.disable_key(key).await?,
        ["enable", key] => keys.enable_key(key).await?,
        ["rotate", key] => keys.rotate_key(key).await?,
        [verb @ ("schedule-deletion" | "delete"), key] => {
            let request = DeleteKeyRequest {
                key_id: key.into(),
                pending_window_in_days: None,
                force_immediate: Some(verb == "delete"),
                confirm_key_id: Some(key.into()),
            };
            keys.delete_key(request).await?;
        }
        ["generate", object] => {
            let (key, sealed) = objects.create_data_key(&None, &context(object)).await?;
            fs::write(format!("{object}.plain"), key.plaintext_key)?;
            fs::write(format!("{object}.sealed"), sealed)?;
        }
        ["decrypt", object] => {
            let sealed = fs::read(format!("{object}.sealed"))?;
            let key = objects.decrypt_data_key(&sealed, &context(object)).await?;
            if fs::read(format!("{object}.plain"))? != key.plaintext_key {
                return Err("the data key differs".into());
            }
        }
        ["rewrap", object] => {
            let sealed = fs::read(format!("{object}.sealed"))?;
            let new = objects.rewrap_data_key(&sealed, &context(object)).await?;
            fs::write(format!("{object}.sealed"), new.ciphertext)?;
            return Ok(new.destination_key_version.ok_or("no version")?.to_string());
        }
        _ => return Err(format!("no such command: {command:?}").into()),
    }
    Ok("ok".into())
}

/// Waits for the first result of the background check, which creates and uses its own key.
async fn probe_result(service: &KmsServiceManager) -> Result<ProbeResult> {
    loop {
        match service.probe_status().ok_or("the probe is off")?.result {
            ProbeResult::Pending => tokio::time::sleep(Duration::from_millis(20)).await,
            result => return Ok(result),
        }
    }
}
