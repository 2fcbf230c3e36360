environments:
  production: {}
  staging: {}

stacks:
  orders: {needs: [platform]}
  billing: {needs: [platform]}
