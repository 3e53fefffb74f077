package mirrorstate

import "context"

// A probe is a command that changes nothing, and that a full disk refuses as it would a batch. A sender whose batch was
// not taken learns from it when another upload is worthwhile. It needs cluster version 11.
//
//	command  version (1) | 12 (probe)

// IsProbe reports whether a command is a probe.
func IsProbe(command []byte) bool { return newDecoder(command).Byte() == opProbe }

// Probe makes one attempt to commit a probe. It needs TakesReports.
func (r Remote) Probe(ctx context.Context) error {
	q := r.request(begin(opProbe))
	q.Once = true
	_, err := r.Host.Call(ctx, q)
	return err
}
