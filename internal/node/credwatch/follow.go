package credwatch

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/textfile"
)

// A follower is a credential that the transport does not present. Its results are guarded by Watch.mu.
type follower struct {
	reload   func() ([]term, error)
	terms    []term
	failures streak
}

// Follow adds a credential of the node's API. The Watch calls reload at once and at every check, never
// concurrently. It returns the certificate in use, if any, and an error without secrets if a replacement is unusable.
func (w *Watch) Follow(reload func() (*tls.Certificate, error)) {
	w.follow(func() ([]term, error) {
		cert, err := reload()
		if cert == nil {
			return nil, err
		}
		return []term{{roleAPI, "the certificate of the API", cert.Leaf.NotBefore, cert.Leaf.NotAfter}}, err
	})
}

func (w *Watch) follow(reload func() ([]term, error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.followers = append(w.followers, &follower{reload: reload})
	select {
	case w.added <- struct{}{}:
	default:
	}
}

// reloadFollowers returns the terms and lasting failures of all followers.
func (w *Watch) reloadFollowers() (terms []term, failure error) {
	w.mu.Lock()
	followers := slices.Clone(w.followers)
	w.mu.Unlock()
	for _, f := range followers {
		own, err := f.reload()
		w.mu.Lock()
		f.terms = own
		f.failures.note(err, clock.System().Now())
		terms = append(terms, own...)
		failure = errors.Join(failure, f.failures.failure())
		w.mu.Unlock()
	}
	return terms, failure
}

// clientAuthority returns the term of the longest-lived authority in a ClientCAFile. Its faults are found with
// the node's own certificate.
func clientAuthority(path string) []term {
	text, _ := textfile.ReadPEM(path)
	listed := textfile.Certificates(text)
	if len(listed) == 0 {
		return nil
	}
	c := slices.MaxFunc(listed, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	return []term{{roleClientAuthority, fmt.Sprintf("the clients' authority %q", c.Subject), c.NotBefore, c.NotAfter}}
}

// Ends returns, for each role that the node's certificates have, when the first of them ends.
func (w *Watch) Ends() map[string]time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	terms := slices.Clone(w.terms)
	ends := map[string]time.Time{}
	for _, f := range w.followers {
		terms = append(terms, f.terms...)
	}
	for _, t := range terms {
		if end, ok := ends[t.role]; !ok || t.until.Before(end) {
			ends[t.role] = t.until
		}
	}
	return ends
}
