package certdir

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/disk/durable"
	"github.com/stelelog/stele/internal/disk/fileowner"
	"github.com/stelelog/stele/internal/text/textfile"
)

// A pair is a file of certificates, and the key of the first.
type pair struct {
	certPath, keyPath string
	chain             []*x509.Certificate // nil without the file
	key               crypto.Signer       // nil without either file
	newKey            []byte              // the key in PKCS #8, if it is not in its file yet
	state             State
}

// readPair reads the files that exist. A key without a certificate is left from an interrupted call, and ignored.
func readPair(certPath, keyPath string) (*pair, error) {
	p := &pair{certPath: certPath, keyPath: keyPath, state: Kept}
	if !exists(certPath) {
		return p, nil
	}
	if err := p.readCert(); err != nil {
		return nil, err
	}
	key, err := textfile.ReadPEM(keyPath)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is missing: put it back", keyPath)
	}
	if err != nil {
		return nil, err
	}
	both, err := tls.X509KeyPair(p.certPEM(), key)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", keyPath, err)
	}
	p.key = both.PrivateKey.(crypto.Signer)
	return p, nil
}

func (p *pair) readCert() error {
	text, err := textfile.ReadPEM(p.certPath)
	if err != nil {
		return err
	}
	if p.chain = textfile.Certificates(text); p.chain == nil {
		return fmt.Errorf("%s contains no certificate", p.certPath)
	}
	return nil
}

// names returns the DNS names and IP addresses of the certificate.
func (p *pair) names() []string {
	if p.chain == nil {
		return nil
	}
	var addrs []string
	for _, ip := range p.chain[0].IPAddresses {
		addrs = append(addrs, ip.String())
	}
	return union(p.chain[0].DNSNames, addrs)
}

func (p *pair) certPEM() (text []byte) {
	for _, c := range p.chain {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}

// files returns those that have changed, the key first.
func (p *pair) files() (files []file) {
	if p.newKey != nil {
		files = append(files, file{p.keyPath, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: p.newKey})})
	}
	if p.state != Kept {
		files = append(files, file{p.certPath, p.certPEM()})
	}
	return files
}

type file struct {
	path string
	text []byte
}

// write durably replaces the file at once, unless it has the text already. An existing file keeps its owner and mode.
// A new one is for the owner of its directory alone, and a new directory for the owner of top.
func (f file) write(top string) error {
	if old, err := os.ReadFile(f.path); err == nil && bytes.Equal(old, f.text) {
		return nil
	}

	dir := filepath.Dir(f.path)
	if err := fileowner.MkdirAll(dir, 0o700, top); err != nil {
		return err
	}

	return durable.WriteFile(f.path, func(next *os.File) (err error) {
		if exists(f.path) {
			err = fileowner.Keep(next.Name(), f.path)
		} else {
			err = fileowner.Inherit(next.Name(), dir)
		}
		if err == nil {
			_, err = next.Write(f.text)
		}
		return err
	})
}
