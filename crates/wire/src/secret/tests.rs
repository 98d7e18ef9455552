use super::*;

fn secret(text: &str) -> Secret {
    Secret::new(text.as_bytes())
}

#[test]
fn client_key_round_trips_through_text() {
    let key = ClientKey::derive(&secret("s"));
    let text = key.expose();
    assert_eq!(text.len(), 43);
    assert_eq!(text.parse(), Ok(key.clone()));
    assert_eq!(format!(" {text}\n").parse(), Ok(key));
    for invalid in ["", "short", &text[1..], &format!("{text}{text}"), "?".repeat(43).as_str()] {
        assert_eq!(invalid.parse::<ClientKey>(), Err(InvalidClientKey), "{invalid}");
    }
}

#[test]
fn client_key_is_unique_and_differs_from_link_key() {
    let (key1, key2) = (ClientKey::derive(&secret("one")), ClientKey::derive(&secret("other")));
    assert_ne!(key1, key2);
    for text in ["", "one"] {
        let (client, link) = (ClientKey::derive(&secret(text)), LinkKey::derive(&secret(text)));
        assert_ne!(client.as_bytes(), link.as_bytes());
        // Using the client key as a secret doesn't yield the link key either.
        let key_as_secret = Secret::new(*client.as_bytes());
        assert_ne!(LinkKey::derive(&key_as_secret).as_bytes(), link.as_bytes());
    }
}

/// If a new version derived the key differently, an upgrade would lock out every client.
#[test]
fn client_key_derivation_is_stable() {
    assert_eq!(
        ClientKey::derive(&secret("s")).expose(),
        "az45NEoj_PJXoeYvGtCrtD2zYuNQioQ0dhBcyGMrZk8"
    );
}

#[test]
fn debug_output_hides_key() {
    let key = ClientKey::derive(&secret("s"));
    assert_eq!(format!("{key:?}"), "ClientKey(…)");
}
