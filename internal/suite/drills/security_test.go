package drills

var securityDrills []drill
