package stele

import (
	"fmt"

	"github.com/stelelog/stele/internal/textfile"
	"github.com/stelelog/stele/transport"
)

// TLS configures mutual TLS between nodes. CertFile, KeyFile and CAFile are the paths of PEM
// files; alternatively, Load returns the certificate and the trusted authorities. The
// certificate must have the node's name among its DNS names. Renewed certificates are loaded
// without a restart.
type TLS = transport.TLS

// TLSError reports an unusable certificate, key or authority, with the Field of TLS and the
// cause (Err). Open returns it with the outcome Refused.
type TLSError = transport.TLSError

// validateSecurity validates the TLS and Secret settings.
func (c *Config) validateSecurity() error {
	if (c.ServerTLS == nil) != (c.ClientTLS == nil) {
		value := "set" // never the tls.Config, which holds private keys
		if c.ServerTLS == nil {
			value = "unset"
		}
		return &ConfigError{"ServerTLS", value, "set together with ClientTLS, or neither"}
	}
	const none = "none when Transport is set"
	switch n := len(c.Secret); {
	case c.TLS != nil && c.Transport != nil:
		return &ConfigError{"TLS", "set", none}
	case c.Secret != nil && c.Transport != nil:
		return &ConfigError{"Secret", "set", none}
	case c.Secret != nil && (n < transport.MinSecret || n > transport.MaxSecret):
		return &ConfigError{"Secret", fmt.Sprintf("%d bytes", n), fmt.Sprintf("%d to %d bytes, or nil", transport.MinSecret, transport.MaxSecret)}
	case c.TLS == nil:
		return nil
	case c.ServerTLS != nil:
		return &ConfigError{"TLS", "set", "none when ServerTLS and ClientTLS are set"}
	}
	for _, f := range []struct{ field, path string }{
		{"TLS.CertFile", c.TLS.CertFile}, {"TLS.KeyFile", c.TLS.KeyFile}, {"TLS.CAFile", c.TLS.CAFile},
	} {
		if textfile.IsKeyMaterial(f.path) {
			return &ConfigError{f.field, "(redacted)", "a file path, not the file's contents"}
		}
		if c.TLS.Load == nil && f.path == "" {
			return &ConfigError{f.field, f.path, "a file, or TLS.Load"}
		}
		if c.TLS.Load != nil && f.path != "" {
			return &ConfigError{f.field, f.path, "none when TLS.Load is set"}
		}
	}
	return nil
}
