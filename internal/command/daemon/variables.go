package daemon

import (
	"os"

	"github.com/stelelog/stele/internal/command/cmdline"
)

// checkUnusedCredentials refuses an environment that names a credential, or rules, of a kind that the node does
// not have. Its operator believes the node to be protected. Using the variable instead would cut the node off
// from the members that ignore it, and so split a cluster during an upgrade.
func (n *Flags) checkUnusedCredentials() error {
	c := &n.Config
	ownTransport := c.Transport != nil // the program may have given it any credential
	hasSecret := c.Secret != nil || c.LoadSecrets != nil || ownTransport
	hasTLS := c.TLS != nil || c.ServerTLS != nil || ownTransport
	hasClientCA := (c.TLS != nil && (c.TLS.ClientCAFile != "" || c.TLS.Load != nil)) || ownTransport
	hasToken := n.Admin.Token != "" || n.Admin.Authenticate != nil

	lookup := n.Env
	if lookup == nil {
		lookup = os.LookupEnv
	}

	// A node that alone starts to use a secret or TLS cannot connect to the others.
	const onAll = " to all nodes in one restart, because they connect only if they agree"

	for _, v := range []struct {
		name, remedy string
		used         bool
	}{
		{"STELE_SECRET", "-secret-file" + onAll, hasSecret},
		{"STELE_SECRET_FILE", "-secret-file" + onAll, hasSecret},
		{"STELE_KEYRING_FILE", "-keyring-file" + onAll, hasSecret},
		{"STELE_CERT_DIR", "-cert-dir" + onAll, hasTLS},
		{"STELE_TLS_CERT", "-tls-cert" + onAll, hasTLS},
		{"STELE_TLS_CLIENT_CA", "-tls-client-ca", hasClientCA},
		{"STELE_HTTP_CERT", "-http-cert", n.TLS != nil},
		{"STELE_TOKEN", "-api-token-file", hasToken},
		{"STELE_API_TOKEN_FILE", "-api-token-file", hasToken},
		{"STELE_RULES_FILE", "-rules-file", c.Authorize != nil},
	} {
		if value, set := lookup(v.name); set && value != "" && !v.used {
			return cmdline.Usagef("%s is set, but this node does not use it, and would run without that protection: "+
				"unset the variable, or give %s", v.name, v.remedy)
		}
	}
	return nil
}
