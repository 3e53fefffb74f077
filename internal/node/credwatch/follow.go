package credwatch

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/text/textfile"
)

// An extraCredential is one that the transport does not present, such as the API's certificate.
// The results of its reloads are guarded by Watch.mu.
type extraCredential struct {
	reload     func() ([]validity, error)
	validities []validity
	failures   streak
}

// Follow adds a credential of the node's API. The Watch calls reload at once and at every check, never
// concurrently. It returns the certificate in use, if any, and an error without secrets if a replacement is unusable.
func (w *Watch) Follow(reload func() (*tls.Certificate, error)) {
	w.addExtra(func() ([]validity, error) {
		cert, err := reload()
		if cert == nil {
			return nil, err
		}
		return []validity{{roleAPI, "the certificate of the API", cert.Leaf.NotBefore, cert.Leaf.NotAfter}}, err
	})
}

func (w *Watch) addExtra(reload func() ([]validity, error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.extras = append(w.extras, &extraCredential{reload: reload})
	select {
	case w.added <- struct{}{}:
	default:
	}
}

// reloadExtras reloads the extra credentials, and returns their validity periods and persistent failures.
func (w *Watch) reloadExtras() (validities []validity, failure error) {
	w.mu.Lock()
	extras := slices.Clone(w.extras)
	w.mu.Unlock()

	for _, extra := range extras {
		own, err := extra.reload()
		w.mu.Lock()
		extra.validities = own
		extra.failures.note(err, time.Now())
		validities = append(validities, own...)
		failure = errors.Join(failure, extra.failures.failure())
		w.mu.Unlock()
	}
	return validities, failure
}

// clientAuthority returns the validity of the longest-lived authority in a ClientCAFile. It ignores errors in the
// file, because the check of the node's own certificate reports them.
func clientAuthority(path string) []validity {
	text, _ := textfile.ReadPEM(path)
	listed := textfile.Certificates(text)
	if len(listed) == 0 {
		return nil
	}
	c := slices.MaxFunc(listed, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return []validity{{roleClientAuthority, fmt.Sprintf("the clients' authority %q", c.Subject), c.NotBefore, c.NotAfter}}
}

// Ends returns, for each role that the node's certificates have, when the first of them ends.
func (w *Watch) Ends() map[string]time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()

	validities := slices.Clone(w.validities)
	ends := map[string]time.Time{}
	for _, extra := range w.extras {
		validities = append(validities, extra.validities...)
	}

	for _, v := range validities {
		if end, ok := ends[v.role]; !ok || v.until.Before(end) {
			ends[v.role] = v.until
		}
	}
	return ends
}
