package certdir

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	year = 365 * 24 * time.Hour
	// DefaultValid and MaxValid are the default and the limit of Change.Valid.
	DefaultValid = year
	MaxValid     = 9 * year
	// authorityValid leaves a year between the end of a certificate and that of its authority.
	authorityValid = MaxValid + year
	// backdate makes a new certificate valid for a machine whose clock is behind.
	backdate = time.Hour
)

// merge adds requests to others. Directories that differ only in case are one on some systems.
func merge(all, add []Request) ([]Request, error) {
	for _, r := range add {
		i := slices.IndexFunc(all, func(o Request) bool { return o.Role == r.Role && strings.EqualFold(o.Dir, r.Dir) })
		switch {
		case i < 0:
			all = append(all, r)
		case all[i].Dir != r.Dir:
			return nil, fmt.Errorf("the %s %q and %q differ only in case", r.Role, all[i].Dir, r.Dir)
		default:
			all[i].Names = union(all[i].Names, r.Names)
		}
	}
	return all, nil
}

// union returns names, and those of more that they lack.
func union(names, more []string) []string {
	names = slices.Clone(names)
	for _, name := range more {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// signAll signs the certificates of a role that c calls for, after renewing an authority that would not outlast them.
func signAll(authority *pair, role Role, holders []*holder, c Change, now time.Time) error {
	var due []*holder
	for _, h := range holders {
		switch {
		case h.role != role:
		case h.chain != nil && authority.chain != nil && !authority.vouchesFor(h.pair):
			return fmt.Errorf("%s is from another authority than %s: move its directory away", h.certPath, authority.certPath)
		case c.Renew || h.chain == nil || len(h.names) > len(h.pair.names()):
			due = append(due, h)
		}
	}

	valid := cmp.Or(c.Valid, DefaultValid)
	if authority.chain == nil || ((c.Renew || len(due) > 0) && authority.chain[0].NotAfter.Before(now.Add(valid+year/2))) {
		if err := authority.sign(authorityTemplate(authority, role, now), authority); err != nil {
			return err
		}
	}
	for _, h := range due {
		template := h.template(now, valid)
		if c.Valid == 0 && h.chain != nil && h.chain[0].NotAfter.After(template.NotAfter) {
			template.NotAfter = h.chain[0].NotAfter
		}
		if err := h.sign(template, authority); err != nil {
			return err
		}
	}
	return nil
}

// vouchesFor reports whether one of the authorities in p's file has signed other.
func (p *pair) vouchesFor(other *pair) bool {
	return slices.ContainsFunc(p.chain, func(ca *x509.Certificate) bool { return other.chain[0].CheckSignatureFrom(ca) == nil })
}

// authorityTemplate keeps all by which certificates refer to an existing authority.
func authorityTemplate(old *pair, role Role, now time.Time) *x509.Certificate {
	t := &x509.Certificate{
		Subject:               pkix.Name{CommonName: fmt.Sprintf("Stele %s %.8s", role, rand.Text())},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(authorityValid),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	if old.chain != nil {
		c := old.chain[0]
		t.RawSubject = c.RawSubject
		t.SubjectKeyId = c.SubjectKeyId
		if c.NotBefore.Before(t.NotBefore) {
			t.NotBefore = c.NotBefore
		}
	}
	return t
}

func (h *holder) template(now time.Time, valid time.Duration) *x509.Certificate {
	t := &x509.Certificate{
		Subject:               pkix.Name{CommonName: fmt.Sprintf("%.64s", filepath.Base(filepath.Dir(h.certPath)))},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(valid),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	if h.role == Members {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	for _, name := range h.names {
		ip := net.ParseIP(name)
		if ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		}
		if ip == nil || name == t.Subject.CommonName { // a node's name may look like an address
			t.DNSNames = append(t.DNSNames, name)
		}
	}
	return t
}

// sign replaces p's own certificate, and creates its key if it has none.
func (p *pair) sign(template *x509.Certificate, by *pair) (err error) {
	if p.key == nil {
		if p.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return err
		}
		if p.newKey, err = x509.MarshalPKCS8PrivateKey(p.key); err != nil {
			return err
		}
	}

	parent := template
	if by != p {
		parent = by.chain[0]
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, p.key.Public(), by.key)
	if err != nil {
		return fmt.Errorf("%s: %w", p.certPath, err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return fmt.Errorf("%s: %w", p.certPath, err)
	}

	if p.chain == nil {
		p.chain = []*x509.Certificate{cert}
		p.state = Created
	} else {
		p.chain[0] = cert
		p.state = Renewed
	}
	return nil
}
