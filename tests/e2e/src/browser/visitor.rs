//! Simulates a signed-in user of the coordinator's web page.

use anyhow::{Context as _, Result, ensure};
use http::{Method, Response, StatusCode};

use super::requests::send;

/// A session on the coordinator's web page. It sends the same requests as a browser.
#[derive(Debug)]
pub struct Visitor {
    origin: String,
    cookie: String,
}

impl Visitor {
    /// Signs in with a link from `liftlock page`.
    pub async fn sign_in(link: &str) -> Result<Self> {
        let (origin, code) = link.trim().split_once("/sign-in?").context("this is not a link to the page")?;
        let mut visitor = Self { origin: origin.to_owned(), cookie: String::new() };
        let answer = visitor.post("/sign-in", origin, code.to_owned()).await?;
        ensure!(answer.status() == StatusCode::SEE_OTHER, "{}", answer.body());
        let cookie = answer.headers().get("set-cookie").context("the answer has no cookie")?.to_str()?;
        cookie.split(';').next().unwrap_or_default().clone_into(&mut visitor.cookie);
        Ok(visitor)
    }

    /// The address of the web page without a path, such as `http://127.0.0.1:7444`.
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// Requests the page at this path.
    pub async fn get(&self, path: &str) -> Result<Response<String>> {
        let url = format!("{}{path}", self.origin);
        send(Method::GET, &url, &[("cookie", &self.cookie)], String::new()).await
    }

    /// Sends a form as a browser does. `origin` is the site whose page contains the form.
    pub async fn post(&self, path: &str, origin: &str, form: String) -> Result<Response<String>> {
        let url = format!("{}{path}", self.origin);
        let form_type = "application/x-www-form-urlencoded";
        let headers = [("cookie", self.cookie.as_str()), ("origin", origin), ("content-type", form_type)];
        send(Method::POST, &url, &headers, form).await
    }
}

/// The hidden fields of the last form in a page, as a browser would send them.
pub fn hidden_fields(page: &str) -> String {
    let form = page.rsplit("<form").next().unwrap_or_default();
    let inputs = form.split("<input type=\"hidden\" name=\"").skip(1);
    let fields = inputs.filter_map(|input| {
        let (name, rest) = input.split_once("\" value=\"")?;
        Some(format!("{name}={}", rest.split('"').next()?))
    });
    fields.collect::<Vec<_>>().join("&")
}
