//! The tour's shopping cart: how it is stored, read and displayed.

use bytes::Bytes;
use stator_client::{
    Client, Context, Fetched, NewObject, Object, ObjectName, RequestOptions, Siblings, Written,
};

use crate::failure::Failure;

pub(super) const CART: ObjectName<'static> = ObjectName { bucket: b"carts", key: b"alice" };

pub(super) fn options() -> RequestOptions {
    RequestOptions::default()
}

pub(super) fn new(value: &'static str) -> NewObject {
    NewObject {
        value: Bytes::from_static(value.as_bytes()),
        content_type: Some("application/json".to_owned()),
        ..NewObject::default()
    }
}

pub(super) async fn fetch(client: &Client) -> Result<Fetched, Failure> {
    Ok(client.get(CART, &options()).await?)
}

pub(super) async fn put(
    client: &Client,
    value: &'static str,
    context: Option<&Context>,
) -> Result<Written, Failure> {
    Ok(client.put(CART, new(value), context, &options()).await?)
}

pub(super) fn context_of(response: &Fetched) -> Option<Context> {
    match response {
        Fetched::Object(object) => object.head.context.clone(),
        Fetched::Siblings(siblings) => siblings.context.clone(),
        Fetched::NotFound { context } => context.clone(),
    }
}

pub(super) fn expect_value(response: Fetched) -> Result<Object, Failure> {
    match response {
        Fetched::Object(object) => Ok(object),
        Fetched::Siblings(conflict) => {
            Err(Failure::new(format!("found {} siblings, not one value", conflict.siblings.len())))
        }
        Fetched::NotFound { .. } => Err(Failure::new("the cart does not exist")),
    }
}

pub(super) fn expect_siblings(response: Fetched) -> Result<Siblings, Failure> {
    match response {
        Fetched::Siblings(siblings) => Ok(siblings),
        Fetched::Object(_) => Err(Failure::new("found one value, not siblings")),
        Fetched::NotFound { .. } => Err(Failure::new("the cart does not exist")),
    }
}

pub(super) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

pub(super) fn ensure(condition: bool, message: &str) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err(Failure::new(message)) }
}
