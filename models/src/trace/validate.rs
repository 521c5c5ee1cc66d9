//! Checks the messages of a trace as the decoder does, because handlers assert these conditions.

use chinwag::{
    Service,
    protocol::{Message, Sender},
    wire::{Codec, Packet},
};

/// Returns the encoded message, or the reason why a replica cannot send it.
pub fn bytes_of<S: Service>(
    codec: &Codec,
    from: Sender,
    message: &Message<S>,
) -> Result<Vec<u8>, String> {
    let packet = Packet::Message(message.clone());
    let bytes =
        codec.encode(from, &packet).map_err(|error| format!("not a valid message: {error}"))?;
    match codec.decode::<S>(&bytes) {
        Ok((sender, same)) if sender == from && same == packet => Ok(bytes),
        Ok(_) => Err("encoding and decoding change the message".into()),
        Err(error) => Err(format!("not a valid message: {error}")),
    }
}
