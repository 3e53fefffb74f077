package metrics

import "time"

// Certificates shows when the certificates that a node depends on end, by role.
var Certificates = Table[map[string]time.Time]{
	GaugeVec("certificate_expiry_timestamp_seconds", "When a certificate in use ends, in Unix time.",
		func(ends map[string]time.Time, emit Emit) {
			for role, end := range ends {
				emit(float64(end.Unix()), role)
			}
		}, "certificate"),
}
