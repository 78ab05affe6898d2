//! The tagged object: one version whose tags and legal hold change. The first promise covers those too.

use super::sides::{BUCKET, Pair};
use crate::objects::hold_request;
use crate::s3::Request;

/// The object's key.
pub(super) const TAGGED_KEY: &str = "tagged";
/// Most tags of an object. The number of tags stands for their content, because a GET tells it.
const TAGS_MAX: u64 = 10;

/// What a GET tells of the object.
#[derive(Debug)]
pub(super) struct Tagged {
    id: String,
    tags: u64,
    pub(super) is_held: bool,
}

impl Tagged {
    fn text(&self) -> String {
        format!("{self:?}")
    }
}

impl Pair {
    /// Reads the object if the run has one and the site serves it, and notes the answer.
    pub(super) async fn read_tagged(&self, site: usize) -> Option<Tagged> {
        self.plan.has_tagged.then_some(())?;
        let answer = self.sides[site].site.s3(&Request::new("GET", format!("/{BUCKET}/{TAGGED_KEY}"))).await;
        let tagged = Tagged {
            id: answer.header("x-amz-version-id").filter(|_| answer.has_object())?.into(),
            tags: answer.header("x-amz-tagging-count").and_then(|count| count.parse().ok()).unwrap_or(0),
            is_held: answer.header("x-amz-object-lock-legal-hold") == Some("ON"),
        };
        self.history.borrow_mut().sites[site].tagged.note(Some(&tagged.text()), self.now_ms());
        Some(tagged)
    }

    /// Returns whether a site's object has been like this at a time or later.
    pub(super) fn has_had(&self, site: usize, tagged: &Tagged, since_ms: u64) -> bool {
        self.history.borrow().sites[site].tagged.has(Some(&tagged.text()), since_ms)
    }

    async fn change_tagged(&self, site: usize, request: Request) -> Option<()> {
        self.history.borrow_mut().sites[site].has_tagged = true;
        self.sides[site].site.s3_insisting(&request).await;
        self.read_tagged(site).await.map(drop)
    }

    /// Gives the object another number of tags.
    pub(super) async fn retag(&self, site: usize) -> Option<()> {
        let count = self.read_tagged(site).await?.tags % TAGS_MAX + 1;
        let tags = String::from_iter((0..count).map(|key| format!("<Tag><Key>{key}</Key><Value>x</Value></Tag>")));
        let request = Request::new("PUT", format!("/{BUCKET}/{TAGGED_KEY}?tagging"));
        self.change_tagged(site, request.body(format!("<Tagging><TagSet>{tags}</TagSet></Tagging>")).with_md5()).await
    }

    /// Places or lifts the object's legal hold.
    pub(super) async fn hold(&self, site: usize, is_held: bool) -> Option<()> {
        let id = self.read_tagged(site).await?.id;
        self.count("lifted legal holds", u64::from(!is_held));
        self.change_tagged(site, hold_request(BUCKET, TAGGED_KEY, &id, is_held)).await
    }
}
