commit_status: {} # on your own server, name the forge: {forge: forgejo}
pull_requests: {plan: comment}
environments:
  preview: {}
  staging: {}
  production: {approval: manual}
