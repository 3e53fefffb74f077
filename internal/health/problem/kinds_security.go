package problem

// Problems with security.
var (
	CertificateExpiring = &Kind{
		Code:      "certificate_expiring",
		OfClients: true,
		Title:     "A certificate of node {node} expires soon",
		Advice:    "Renew the certificate named in the detail, for example with `stele cert renew`, and copy it to the node.",
	}
	CertificateExpired = &Kind{
		Code:      "certificate_expired",
		Critical:  true,
		OfClients: true,
		Title:     "A certificate of node {node} has expired",
		Advice: CertificateExpiring.Advice +
			" Until then, new connections fail.",
	}
	CredentialsInvalid = &Kind{
		Code:      "credentials_invalid",
		OfClients: true,
		Title:     "Node {node} cannot reload its certificates or secrets",
		Advice: "Fix the cause shown in the detail or in the node's log. " +
			"Until then, the node keeps using the last valid credentials, but would fail to restart.",
	}
	KeyringQuoted = &Kind{
		Code:  "keyring_quoted",
		Title: "The keyring of node {node} has a user or a secret in quotes",
		Advice: "The quotes count as part of the name or secret, so a client that omits them cannot connect. " +
			"Remove them from the lines named in the detail. If members or clients use a secret with its quotes, rotate that secret instead.",
	}
	NodeUnauthenticated = &Kind{
		Code:  "node_unauthenticated",
		Title: "Node {node} accepts unauthenticated connections on a public address",
		Advice: "Stop all nodes and clients, and start them with TLS or a secret (`-cert-dir` or `-secret-file`). " +
			"If a firewall guards the port, use `-accept-problems node_unauthenticated` instead.",
	}
	RulesInvalid = &Kind{
		Code:  "rules_invalid",
		Title: "The rules file of node {node} is invalid",
		Advice: "Correct the line named in the detail. " +
			"Until then, the node keeps using the last valid rules, but would fail to restart.",
	}
	RulesIneffective = &Kind{
		Code:   "rules_ineffective",
		Title:  "The rules file of node {node} has rules that match nothing",
		Advice: "Correct or remove the lines named in the detail. `stele rules check -rules-file FILE` shows each mistake.",
	}
)
