package transport

import (
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// checkUsage rejects a certificate that cannot serve both ends of a connection.
func (c *credentials) checkUsage() error {
	leaf := c.cert.Leaf
	if signer, ok := c.cert.PrivateKey.(crypto.Signer); ok {
		if public, ok := leaf.PublicKey.(interface{ Equal(crypto.PublicKey) bool }); ok && !public.Equal(signer.Public()) {
			return errors.New("the private key does not match the certificate")
		}
	}
	switch usage := leaf.ExtKeyUsage; {
	case len(usage)+len(leaf.UnknownExtKeyUsage) == 0, slices.Contains(usage, x509.ExtKeyUsageAny):
	case !slices.Contains(usage, x509.ExtKeyUsageServerAuth):
		return errors.New("the certificate's extended key usage lacks serverAuth: want both serverAuth and clientAuth")
	case !slices.Contains(usage, x509.ExtKeyUsageClientAuth):
		return errors.New("the certificate's extended key usage lacks clientAuth: want both serverAuth and clientAuth")
	}
	return nil
}

// checkRenewal rejects a new certificate that peers would refuse at time now.
//
// The peers' authorities are unknown. They are assumed to equal this node's only
// if the old certificate verifies against this node's.
func (c *credentials) checkRenewal(old *credentials, now time.Time) error {
	leaf := c.cert.Leaf
	if leaf.Equal(old.cert.Leaf) && !c.roots.Equal(old.roots) {
		return nil // withdrawing trust in an authority must always take effect
	}
	if now.Before(leaf.NotBefore) {
		return fmt.Errorf("the certificate is not valid before %v", leaf.NotBefore)
	}
	if err := c.verify(now); err != nil && old.verify(now) == nil {
		return fmt.Errorf("the certificate does not verify against this node's authorities: %w", err)
	}
	return nil
}

// verify checks the certificate chain as a peer with the same authorities would.
func (c *credentials) verify(now time.Time) error {
	opts := x509.VerifyOptions{Roots: c.roots, Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, der := range c.cert.Certificate[1:] {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		opts.Intermediates.AddCert(cert)
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		opts.KeyUsages = []x509.ExtKeyUsage{usage} // Verify accepts any one of a list
		if _, err := c.cert.Leaf.Verify(opts); err != nil {
			return err
		}
	}
	return nil
}
