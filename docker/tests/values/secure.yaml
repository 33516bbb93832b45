# Only the required values.
image: {repository: registry.example.com/oteld}
tls: {secretName: oteld-tls}
auth: {secretName: oteld-admin}
