package credwatch

import (
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// maxWarning is how long before its expiry a certificate is reported, at most.
const maxWarning = 21 * 24 * time.Hour

// The roles of certificates, which label the metric.
const (
	roleNode            = "node"
	roleAuthority       = "authority"
	roleClientAuthority = "client_authority"
	roleAPI             = "api"
)

// A validity is the validity period of a certificate that the node depends on.
type validity struct {
	role        string
	name        string // for the operator
	from, until time.Time
}

// expiry describes the certificate that expired first, and the first of the others that expires within three weeks
// or a quarter of its validity period, whichever is less. Each is nil if there is none.
func expiry(validities []validity, now time.Time) (expired, expiring error) {
	byEnd := func(a, b validity) int { return a.until.Compare(b.until) }
	for _, v := range slices.SortedStableFunc(slices.Values(validities), byEnd) {
		left := v.until.Sub(now)
		end := v.until.UTC().Format(time.RFC3339)
		switch {
		case left < 0 && expired == nil:
			expired = fmt.Errorf("%s expired at %s", v.name, end)
		case left >= 0 && left < min(maxWarning, v.until.Sub(v.from)/4):
			return expired, fmt.Errorf("%s expires at %s", v.name, end)
		}
	}
	return expired, nil
}

// A bundle is a node's certificate with its authorities.
type bundle struct {
	source string              // the setting that it comes from
	chain  []*x509.Certificate // its own first
	roots  *x509.CertPool      // may be nil
	listed []*x509.Certificate // the contents of roots, if known: a pool does not reveal them
}

// verify returns the paths from the certificate to an authority.
func (b *bundle) verify(at time.Time, usage x509.ExtKeyUsage) [][]*x509.Certificate {
	if b.roots == nil {
		return nil
	}

	opts := x509.VerifyOptions{
		Roots:         b.roots,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   at,
		KeyUsages:     []x509.ExtKeyUsage{usage},
	}
	for _, c := range b.chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	paths, _ := b.chain[0].Verify(opts) // the error only says why there are none
	return paths
}

// validities returns the validity periods of the certificate and of its longest-lived path to an authority. If it has
// no such path, as a client's certificate may not, the listed authority that expires last is used instead.
func (b *bundle) validities(now time.Time) []validity {
	byEnd := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	leaf := b.chain[0]
	paths := slices.Concat(b.verify(now, x509.ExtKeyUsageAny), b.verify(leaf.NotBefore, x509.ExtKeyUsageAny))

	var authorities []*x509.Certificate
	switch {
	case len(paths) > 0:
		authorities = slices.MaxFunc(paths, func(a, b []*x509.Certificate) int {
			return byEnd(slices.MinFunc(a, byEnd), slices.MinFunc(b, byEnd))
		})[1:]
	case len(b.listed) > 0:
		authorities = append(authorities, slices.MaxFunc(b.listed, byEnd))
	}

	validities := []validity{{roleNode, "the certificate of " + b.source, leaf.NotBefore, leaf.NotAfter}}
	for _, c := range authorities {
		validities = append(validities, validity{roleAuthority, fmt.Sprintf("the authority %q", c.Subject), c.NotBefore, c.NotAfter})
	}
	return validities
}

// failureGrace is how long reloads must fail to be a problem. Files that are replaced one by one do not match for a moment.
const failureGrace = 25 * time.Second

// A streak is the latest run of failed reloads.
type streak struct {
	err         error // nil if the last reload succeeded
	first, last time.Time
}

func (s *streak) note(err error, now time.Time) {
	if s.err == nil {
		s.first = now
	}
	s.err = err
	s.last = now
}

// failure returns the last error if the reloads keep failing.
func (s *streak) failure() error {
	if s.last.Sub(s.first) < failureGrace {
		return nil
	}
	return s.err
}
