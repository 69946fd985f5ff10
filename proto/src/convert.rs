//! Converts settings to and from gRPC messages and `UpgradePlan` documents.
//!
//! A setting has the same fields in its Rust type, in its message and in a document. So a macro can
//! generate all conversions from one list of the fields: `same_fields! { Canary { nodes,
//! soak_seconds } }`. If the list lacks a field, the code does not compile.

use std::fmt::Display;

/// The message has a value that is invalid or that this version of Liftlock does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MessageError(String);

impl MessageError {
    /// Creates an error with the text `why`.
    pub fn of(why: impl Display) -> Self {
        Self(why.to_string())
    }
}

/// Returns whether the value is the default of its type. Messages, documents and stored JSON can
/// leave out such a value.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Generates conversions between a Rust type and the gRPC message that has the same name and
/// fields.
///
/// The form `CanarySpec = Canary` instead converts between a document's type (`CanarySpec`) and the
/// internal type (`Canary`). After the keyword `elsewhere`, list any fields that the document's
/// type lacks because they are in another section of the document. Converting to the internal type
/// sets them to their defaults.
///
/// By default a field is converted with `into` and `try_into`. A word after the field's name
/// changes that:
/// - `option` and `list`: the values in an `Option` or a `Vec` are converted.
/// - `nested`: the field is a message. It is left out if it has its default value.
/// - `oneof`: like `option`, but an unknown variant becomes `None`. Such a variant comes from a
///   later version of Liftlock.
#[macro_export]
macro_rules! same_fields {
    ($($Type:ident { $($field:ident $(: $mode:ident)?),+ $(,)? })+) => {$(
        impl From<$Type> for $crate::v1::$Type {
            fn from($Type { $($field),+ }: $Type) -> Self {
                Self { $($field: $crate::convert_field!($field $($mode)?)),+ }
            }
        }

        impl TryFrom<$crate::v1::$Type> for $Type {
            type Error = $crate::convert::MessageError;

            fn try_from($crate::v1::$Type { $($field),+ }: $crate::v1::$Type) -> Result<Self, Self::Error> {
                Ok(Self {
                    $($field: $crate::read_field!($field $($mode)?).map_err($crate::convert::MessageError::of)?),+
                })
            }
        }
    )+};
    ($($Spec:ident = $Type:ident { $($field:ident $(: $mode:ident)?),+ $(; elsewhere $($other:ident),+)? })+) => {$(
        impl From<$Spec> for $Type {
            fn from($Spec { $($field),+ }: $Spec) -> Self {
                Self { $($field: $crate::convert_field!($field $($mode)?),)+ $($($other: Default::default()),+)? }
            }
        }

        impl From<$Type> for $Spec {
            fn from($Type { $($field,)+ $($($other: _),+)? }: $Type) -> Self {
                Self { $($field: $crate::convert_field!($field $($mode)?)),+ }
            }
        }
    )+};
}

#[doc(hidden)]
#[macro_export]
macro_rules! convert_field {
    ($value:ident) => {
        $value.into()
    };
    ($value:ident option) => {
        $value.map(Into::into)
    };
    ($value:ident oneof) => {
        $value.map(Into::into)
    };
    ($value:ident list) => {
        $value.into_iter().map(Into::into).collect()
    };
    ($value:ident nested) => {
        Some($value.into()).filter(|message| !$crate::convert::is_default(message))
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! read_field {
    ($value:ident) => {
        $value.try_into()
    };
    ($value:ident option) => {
        $value.map(TryInto::try_into).transpose()
    };
    ($value:ident oneof) => {
        Ok::<_, std::convert::Infallible>($value.and_then(Into::into))
    };
    ($value:ident list) => {
        $value.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()
    };
    ($value:ident nested) => {
        $value.unwrap_or_default().try_into()
    };
}

/// Generates conversions between a Rust enum and the gRPC enum that has the same name and variants.
///
/// A gRPC message stores a variant as a number. An unknown number is treated as 0. If the Rust enum
/// has no variant for 0, write `, or "message"` after the braces. Converting 0 then fails with this
/// message.
macro_rules! same_variants {
    ($($Type:ident { $($Value:ident),+ } $(, or $why:tt)?)+) => {$(
        impl From<$Type> for $crate::v1::$Type {
            fn from(value: $Type) -> Self {
                match value {
                    $($Type::$Value => Self::$Value),+
                }
            }
        }

        impl From<$Type> for i32 {
            fn from(value: $Type) -> Self {
                $crate::v1::$Type::from(value).into()
            }
        }

        impl TryFrom<i32> for $Type {
            type Error = $crate::convert::MessageError;

            fn try_from(number: i32) -> Result<Self, Self::Error> {
                match $crate::v1::$Type::try_from(number).unwrap_or_default() {
                    $($crate::v1::$Type::Unspecified => Err($crate::convert::MessageError::of($why)),)?
                    $($crate::v1::$Type::$Value => Ok(Self::$Value),)+
                }
            }
        }
    )+};
}
pub(crate) use same_variants;

/// Implements the conversions between each given type and `String`. Messages, documents and stored
/// JSON contain these types as text.
macro_rules! as_text {
    ($($Type:ident),+) => {$(
        impl TryFrom<String> for $Type {
            type Error = <Self as std::str::FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$Type> for String {
            fn from(value: $Type) -> Self {
                value.to_string()
            }
        }
    )+};
}
pub(crate) use as_text;
