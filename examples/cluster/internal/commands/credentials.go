package commands

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/client"
	"github.com/stelelog/stele/examples/cluster/internal/server"
	"github.com/stelelog/stele/internal/textfile"
	"github.com/stelelog/stele/transport"
)

// fileFlag is a flag that names a credentials file. Its errors omit the path, in
// case the secret itself was given by mistake.
type fileFlag struct{ name, path string }

// file defines a fileFlag. An empty value is an error, so that an unset shell
// variable does not turn security off.
func (f *flags) file(name, usage string) *fileFlag {
	file := &fileFlag{name: name}
	f.Func(name, usage, func(path string) error {
		if file.path = path; path == "" {
			return errors.New("the path is empty")
		}
		return nil
	})
	return file
}

func (f *fileFlag) given() bool { return f.path != "" }

func (f *fileFlag) read(read func(string) ([]byte, error)) ([]byte, error) {
	text, err := read(f.path)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("-%s: cannot read it: %w", f.name, pathErr.Err)
	}
	return text, err
}

// secret returns the file's single line, or nil if the flag was not given.
func (f *fileFlag) secret() ([]byte, error) {
	if !f.given() {
		return nil, nil
	}
	text, err := f.read(textfile.Read)
	if err != nil {
		return nil, err
	}
	text = bytes.TrimSpace(text)
	if n := len(text); n < transport.MinSecret || n > transport.MaxSecret {
		return nil, fmt.Errorf("-%s: the file holds %d characters: want %d to %d", f.name, n, transport.MinSecret, transport.MaxSecret)
	}
	if bytes.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return nil, fmt.Errorf("-%s: want one line of ASCII text, such as the output of `openssl rand -hex 32`", f.name)
	}
	return text, nil
}

// nodeSecurityFlags defines a node's security flags. The returned function
// applies them after parsing.
func nodeSecurityFlags(f *flags) func(*stele.Config) (server.Access, error) {
	cert := f.file("tls-cert", "PEM `file` with the certificate for mutual TLS between nodes; its DNS names include -name")
	key := f.file("tls-key", "PEM `file` with the key of -tls-cert")
	ca := f.file("tls-ca", "PEM `file` with the authorities that sign the nodes' certificates")
	secret := f.file("secret-file", "`file` with a secret, equal on all nodes, that a connecting node must prove")
	httpCert := f.file("http-cert", "PEM `file` with a certificate; serves the API over HTTPS")
	httpKey := f.file("http-key", "PEM `file` with the key of -http-cert")
	token := f.file("api-token-file", "`file` with the bearer token that the API requires, except for /ready and /in-sync")
	hosts := f.String("http-hosts", "", "further domain `names` under which the API is served: name,...")
	return func(cfg *stele.Config) (a server.Access, err error) {
		switch {
		case cert.given() != key.given() || cert.given() != ca.given():
			return a, &usageError{"-tls-cert, -tls-key and -tls-ca must be given together"}
		case httpCert.given() != httpKey.given():
			return a, &usageError{"-http-cert and -http-key must be given together"}
		case cert.given():
			cfg.TLS = &stele.TLS{CertFile: cert.path, KeyFile: key.path, CAFile: ca.path}
		}
		if cfg.Secret, err = secret.secret(); err != nil {
			return a, err
		}
		if a.Token, err = token.secret(); err != nil {
			return a, err
		}
		a.Hosts = splitAddrs(*hosts)
		if httpCert.given() {
			a.TLS, err = serverTLS(httpCert, httpKey)
		}
		return a, err
	}
}

func serverTLS(certFile, keyFile *fileFlag) (*tls.Config, error) {
	cert, certErr := certFile.read(textfile.ReadPEM)
	key, keyErr := keyFile.read(textfile.ReadPEM)
	if err := errors.Join(certErr, keyErr); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("-%s and -%s: %w", certFile.name, keyFile.name, err)
	}
	return &tls.Config{Certificates: []tls.Certificate{pair}}, nil
}

// clientSecurityFlags defines a client's security flags. The returned function
// reads their files after parsing.
func clientSecurityFlags(f *flags) func() (client.Credentials, error) {
	https := f.Bool("https", false, "connect over HTTPS, trusting the system's authorities")
	ca := f.file("http-ca", "connect over HTTPS, trusting the authorities in this PEM `file`")
	token := f.file("api-token-file", "`file` with the API's bearer token")
	return func() (c client.Credentials, err error) {
		if ca.given() {
			text, err := ca.read(textfile.ReadPEM)
			if err != nil {
				return c, err
			}
			c.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
			if !c.TLS.RootCAs.AppendCertsFromPEM(text) {
				return c, errors.New("-http-ca: the file holds no PEM certificate")
			}
		} else if *https {
			c.TLS = &tls.Config{}
		}
		c.Token, err = token.secret()
		return c, err
	}
}
