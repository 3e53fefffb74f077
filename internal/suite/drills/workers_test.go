package drills

var workerDrills []drill
