//! Aborts multipart uploads whose process has died. A bucket stores and bills their parts, but shows them in no
//! listing of objects.
//!
//! `object_store` has neither `ListMultipartUploads` nor `ListParts`, so it only signs those requests.

use std::error::Error;
use std::time::Duration;

use chrono::{DateTime, Utc};
use object_store::client::{HttpRequestBody, HttpService};
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::signer::{Method, SignedUrlOptions, Signer};
use serde::Deserialize;
use tokio::time::timeout;

use super::bucket::{Bucket, object_key};

const ABORT_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// A page of either listing.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Page {
    upload: Vec<ListedUpload>,
    part: Vec<ListedPart>,
    is_truncated: bool,
    next_part_number_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedUpload {
    key: String,
    upload_id: String,
    initiated: Option<DateTime<Utc>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedPart {
    last_modified: DateTime<Utc>,
}

type Outcome<T> = Result<T, Box<dyn Error>>;

impl Bucket {
    /// A failure is left to [`Bucket::abort_idle_uploads`].
    pub(super) fn abort_upload(&self, key: &Key, id: &String) {
        drop(
            self.runtime.block_on(async {
                timeout(ABORT_TIMEOUT, self.store.abort_multipart(key, id)).await
            }),
        );
    }

    /// Aborts the uploads in `folder` that have got no part for the `idle_min` of their name, if any. Errors are
    /// ignored, because a bucket's policy may deny these requests. Uploads past the first page wait for the next call.
    pub(super) fn abort_idle_uploads(
        &self,
        folder: &str,
        idle_min: &dyn Fn(&str) -> Option<Duration>,
    ) {
        let prefix = format!("{}/", object_key(folder, ""));
        let prefix = prefix.trim_start_matches('/');
        let Ok((page, now)) =
            self.list_page(&Key::default(), [("uploads", ""), ("prefix", prefix)])
        else {
            return;
        };
        for upload in page.upload {
            if let Some(idle_min) = upload
                .key
                .strip_prefix(prefix)
                .filter(|name| !name.contains('/'))
                .and_then(idle_min)
                && let Ok(key) = Key::parse(&upload.key)
                && matches!(self.last_activity(&key, &upload), Ok(Some(last)) if last < now - idle_min)
            {
                tracing::info!("aborting the interrupted upload of {key}");
                self.abort_upload(&key, &upload.upload_id);
            }
        }
    }

    fn last_activity(&self, key: &Key, upload: &ListedUpload) -> Outcome<Option<DateTime<Utc>>> {
        let (mut last, mut marker) = (upload.initiated, String::from("0"));
        loop {
            let (page, _) = self.list_page(
                key,
                [
                    ("uploadId", &upload.upload_id),
                    ("part-number-marker", &marker),
                ],
            )?;
            last = last.max(page.part.iter().map(|part| part.last_modified).max());
            if !page.is_truncated || page.next_part_number_marker == marker {
                return Ok(last);
            }
            marker = page.next_part_number_marker;
        }
    }

    /// Also returns the time on the server's clock, which has dated the parts.
    fn list_page(&self, key: &Key, query: [(&str, &str); 2]) -> Outcome<(Page, DateTime<Utc>)> {
        let request = async {
            let options = SignedUrlOptions::new().with_query(query);
            let url = self
                .store
                .signed_url_opts(Method::GET, key, SIGNATURE_LIFETIME, &options)
                .await?;
            let response = self
                .transport
                .call(hyper::Request::get(url.as_str()).body(HttpRequestBody::empty())?)
                .await?;
            let date = response
                .headers()
                .get("date")
                .filter(|_| response.status().is_success());
            let now =
                DateTime::parse_from_rfc2822(date.ok_or("the listing has failed")?.to_str()?)?;
            Ok((
                quick_xml::de::from_reader(&response.into_body().bytes().await?[..])?,
                now.to_utc(),
            ))
        };
        self.runtime
            .block_on(async { timeout(LIST_TIMEOUT, request).await })?
    }
}
