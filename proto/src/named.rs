//! Enumerations whose values have names.

/// Defines an enumeration in which each value has a name: `pub enum Strategy { InPlace =
/// "in-place", Surge = "surge" }`. These names appear in options, documents, stored JSON and
/// messages to people.
#[macro_export]
macro_rules! named {
    ($(#[$about:meta])* $visible:vis enum $Type:ident { $($(#[$of_value:meta])* $Value:ident = $name:literal,)+ }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        $visible enum $Type {
            $($(#[$of_value])* #[serde(rename = $name)] $Value,)+
        }

        impl $Type {
            /// All values of the enumeration.
            $visible const ALL: [Self; [$($name),+].len()] = [$(Self::$Value),+];

            /// The value's name.
            $visible const fn name(self) -> &'static str {
                match self {
                    $(Self::$Value => $name),+
                }
            }
        }

        impl std::fmt::Display for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }

        impl std::str::FromStr for $Type {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let found = Self::ALL.into_iter().find(|value| value.name() == text);
                found.ok_or_else(|| {
                    format!("\"{text}\" is not one of {}", Self::ALL.map(Self::name).join(", "))
                })
            }
        }
    };
}
