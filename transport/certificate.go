package transport

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"
)

// checkUsage rejects a certificate that cannot serve the node's ends of its connections.
func (c *credentials) checkUsage(listens bool) error {
	leaf := c.cert.Leaf
	if signer, ok := c.cert.PrivateKey.(crypto.Signer); ok {
		if public, ok := leaf.PublicKey.(interface{ Equal(crypto.PublicKey) bool }); ok && !public.Equal(signer.Public()) {
			return errors.New("the private key does not match the certificate")
		}
	}

	switch usage := leaf.ExtKeyUsage; {
	case len(usage)+len(leaf.UnknownExtKeyUsage) == 0, slices.Contains(usage, x509.ExtKeyUsageAny):
	case listens && !slices.Contains(usage, x509.ExtKeyUsageServerAuth):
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
	chain, err := c.chain()
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if err == nil { // Verify accepts any one of a list
			err = verifyChain(chain, c.roots, usage, now)
		}
	}
	return err
}

// chain returns the node's own certificate and its intermediates.
func (c *credentials) chain() ([]*x509.Certificate, error) {
	return x509.ParseCertificates(slices.Concat(c.cert.Certificate...))
}

func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage, now time.Time) error {
	opts := x509.VerifyOptions{
		Roots:         roots,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{usage},
	}
	for _, cert := range chain[1:] {
		opts.Intermediates.AddCert(cert)
	}
	_, err := chain[0].Verify(opts)
	return err
}

// verifyPeer checks a peer's certificate chain, and reports whether it is a client's. Only a peer
// that has dialed can be one.
func (c *credentials) verifyPeer(chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) (client bool, err error) {
	if c.clients == nil || usage != x509.ExtKeyUsageClientAuth {
		return false, verifyChain(chain, c.roots, usage, now)
	}

	asClient := verifyChain(chain, c.clients, usage, now)
	if asClient == nil {
		return true, nil
	}

	err = verifyChain(chain, c.roots, usage, now)
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		err = asClient // may say more, such as that it has expired
	}
	return false, err
}

// parseClients sets the clients' authorities. It rejects one that would make its clients members,
// here or on a node without ClientCAFile, and one that would make the members clients.
func (c *credentials) parseClients(now time.Time) error {
	c.clients = x509.NewCertPool()
	var all []*x509.Certificate
	for block, rest := pem.Decode(c.clientFile); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		ca, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return err
		}
		c.clients.AddCert(ca)
		all = append(all, ca)
	}
	if len(all) == 0 {
		return errors.New("file contains no certificate")
	}

	own, err := c.chain()
	if err != nil {
		return err
	}
	for _, ca := range all {
		if verifyChain(slices.Concat([]*x509.Certificate{ca}, all, own), c.roots, x509.ExtKeyUsageAny, now) == nil {
			return fmt.Errorf("the members' authorities include or have signed %q: want an authority for clients alone", ca.Subject)
		}
	}
	if verifyChain(own, c.clients, x509.ExtKeyUsageAny, now) == nil {
		return errors.New("it has signed this node's own certificate: want an authority for clients alone")
	}
	return nil
}
