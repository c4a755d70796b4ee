//! Request templates for geospatial commands.

use super::Family;

pub const FAMILY: Family =
    Family { name: "geo", templates: TEMPLATES, unordered: &[], random: &[] };

/// Distances stored as scores may differ in the last digit, so they go into a separate key.
const TEMPLATES: &[&str] = &[
    "GEOADD k G G f +G_G_f",
    "GEOADD k G G f G G f G G f G G f",
    "GEOADD k G G f G G f G G f G G f",
    "GEOADD k ?NX/XX ?CH/nx G G f +G_G_f",
    "GEOADD k G n f",
    "GEOADD k n G f ?f",
    "GEOPOS k +f",
    "GEOPOS k f f",
    "GEOHASH k +f",
    "GEODIST k f f",
    "GEODIST k f f ?m/KM/ft/mi/x ?f",
    "GEOSEARCH k FROMLONLAT G G BYRADIUS R ?m/km/km/km/ft/mi ?WITHDIST ?ASC/DESC",
    "GEOSEARCH k FROMLONLAT G G BYRADIUS R km ?WITHDIST ?WITHCOORD ?WITHHASH ?ASC/DESC ?COUNT_3/COUNT_n",
    "GEOSEARCH k FROMMEMBER f BYBOX R R km ?WITHDIST ?ASC/DESC ?COUNT_3/COUNT_3_ANY/ANY",
    "GEOSEARCH k FROMMEMBER f BYBOX R R ?km/m ?FROMLONLAT_G_G/FOO ?BYRADIUS_R_km/BYBOX_R_R_km",
    "GEOSEARCH k BYBOX R n km FROMMEMBER f ?FOO",
    "GEOSEARCH k BYBOX R R km ASC WITHHASH ?WITHDIST",
    "GEOSEARCH k FROMMEMBER f ASC DESC ?BYRADIUS_n_m",
    "GEOSEARCHSTORE k k FROMMEMBER f BYRADIUS R km ?ASC ?COUNT_3 ?WITHDIST/FOO",
    "GEOSEARCHSTORE far k FROMLONLAT G G BYBOX R R km STOREDIST",
    "ZRANGE far 0 -1",
    "GEORADIUS k G G R km ?WITHDIST ?ASC/DESC ?COUNT_n/COUNT_5 ?ANY",
    "GEORADIUS k G G R km ?ASC/DESC ?STORE_k/WITHHASH ?WITHCOORD",
    "GEORADIUS k G G R ?m/x STOREDIST far",
    "GEORADIUS_RO k G G R km ?WITHDIST ?STORE_k",
    "GEORADIUSBYMEMBER k f R km ?WITHDIST ?ASC/DESC ?COUNT_5",
    "GEORADIUSBYMEMBER k f R km STORE k",
    "GEORADIUSBYMEMBER k f n m",
    "GEORADIUSBYMEMBER_RO k f R mi ?WITHCOORD ?STORE_k",
    "ZRANGE k 0 -1 WITHSCORES",
    "ZREM k f +f",
    "DEL k",
];
